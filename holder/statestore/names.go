package statestore

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
)

// keyDir returns the first segment of key's object names, which is unique and readable. Bytes other
// than a-z, 0-9, '-' and '.' are escaped as '_' and two hex digits. Long results are truncated and
// end with "__" and a hash of the key.
//
// For example, the key "orders/7" becomes "orders_2f7".
func keyDir(key string) string {
	const (
		maxBytes  = 160
		keptBytes = 90 // of a name that is truncated
	)
	var b strings.Builder
	for i := range len(key) {
		c := key[i]
		isLetter := 'a' <= c && c <= 'z'
		isDigit := '0' <= c && c <= '9'
		isPunctuation := c == '-' || (c == '.' && i > 0) // a segment must not begin with a dot
		if isLetter || isDigit || isPunctuation {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "_%02x", c)
		}
	}

	dir := b.String()
	if len(dir) <= maxBytes {
		return dir
	}
	hash := sha256.Sum256([]byte(key))
	return dir[:keptBytes] + "__" + hex.EncodeToString(hash[:])
}

// ref identifies an object of a key. It is the rest of the object's name: EPOCH/GENERATION/NUMBER.
//
// An owner can call [Open] several times under one lease, and generation numbers those calls. Each Open first writes
// object number 0, its "open marker", which says what it has restored. The states that it then publishes, its
// "checkpoints", have the numbers 1, 2 and so on.
type ref struct{ epoch, generation, number uint64 }

// none refers to no object, since epochs start at 1.
var none = ref{}

func (r ref) before(other ref) bool {
	if r.epoch != other.epoch {
		return r.epoch < other.epoch
	}
	if r.generation != other.generation {
		return r.generation < other.generation
	}
	return r.number < other.number
}

// String pads the numbers, so that names sort like refs.
func (r ref) String() string {
	return fmt.Sprintf("%020d/%020d/%020d", r.epoch, r.generation, r.number)
}

// parseRef is the inverse of String.
func parseRef(s string) (ref, bool) {
	var r ref
	_, err := fmt.Sscanf(s, "%d/%d/%d", &r.epoch, &r.generation, &r.number)
	return r, err == nil && r.epoch > 0 && r.String() == s
}
