// Package hop marks a request that one replica forwards to another. The sender adds a header with [Mark]. The
// receiver must not be misled by a header from anywhere else, so it checks two things:
//
//   - [Read] checks that the marker belongs to this request. Applications often copy the headers of a request
//     into the calls that they make for it, and those calls were not forwarded.
//   - [Marker.IsFor] checks that the sender is a replica, and not a client that imitates one.
package hop

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"net/http"
	"net/url"
	"strings"
)

// Header holds the marker as five fields, separated by spaces: the nonce, the request's digest, the
// signature, the escaped key and the address.
const Header = "Leasenode-Forwarded"

// Destination is the lease for which a request is forwarded.
type Destination struct{ Key, Address, Owner string }

// Marker is what the sender says about a forwarded request.
type Marker struct {
	// Nonce is unique to one attempt.
	Nonce string
	// Key and Address are those of the [Destination].
	Key, Address string

	// request is a digest that binds the marker to the method, host and URL of its request.
	request string
	// signature is a digest of request and the owner's name: see [Marker.IsFor].
	signature string
}

// Mark adds a marker to an outgoing request, whose method, host and URL must be final.
func Mark(r *http.Request, to Destination) {
	nonce := rand.Text()
	request := digest(nonce, r.Method, r.Host, r.URL.RequestURI())
	fields := []string{nonce, request, digest(request, to.Owner), url.QueryEscape(to.Key), to.Address}
	r.Header.Set(Header, strings.Join(fields, " "))
}

// Read returns the marker of an incoming request, or false if it has none of its own.
func Read(r *http.Request) (Marker, bool) {
	fields := strings.Fields(r.Header.Get(Header))
	if len(fields) != 5 {
		return Marker{}, false
	}
	key, err := url.QueryUnescape(fields[3])
	m := Marker{Nonce: fields[0], request: fields[1], signature: fields[2], Key: key, Address: fields[4]}
	return m, err == nil && m.request == digest(m.Nonce, r.Method, r.Host, r.RequestURI)
}

// IsFor reports whether the sender has signed the marker with the name owner, under which the receiver holds
// its leases. That name serves as a shared secret: it is random by default, and only those who can read leases
// from the cluster know it.
func (m Marker) IsFor(owner string) bool {
	return subtle.ConstantTimeCompare([]byte(m.signature), []byte(digest(m.request, owner))) == 1
}

func digest(fields ...string) string {
	sum := sha256.Sum256([]byte(strings.Join(fields, "\n")))
	return hex.EncodeToString(sum[:16])
}
