package api

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"math"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// List and History return a token with each page, which the client sends back to get the next page.
//
// A page token is a version, a checksum and the end position of the page, in unpadded base64url.
// The checksum binds the position to the request. It detects mistakes, not forgery: a forged
// position reveals nothing that the client could not request anyway.
const (
	tokenVersion  = 1
	tokenSumBytes = 8

	// A position in a history is a log index, followed by the ordinal of an operation in that entry.
	indexBytes   = 8
	ordinalBytes = 4
)

// tokenScope has the fields of a request that must stay the same from page to page. It goes into the checksum,
// so a token from a listing of "a/" is rejected in a listing of "b/". NUL, which no key contains, separates the
// fields.
type tokenScope string

func listTokenScope(r lease.ListRequest) tokenScope {
	return tokenScope("list\x00" + string(rune(r.Selection)) + r.Prefix)
}

func historyTokenScope(r lease.HistoryRequest) tokenScope {
	return tokenScope(fmt.Sprintf("history\x00%s\x00%d\x00%s", r.Key, r.FromIndex, r.Prefix))
}

// sum returns the checksum of a position within the scope.
func (scope tokenScope) sum(position []byte) []byte {
	h := sha256.New()
	h.Write(position)
	h.Write(binary.BigEndian.AppendUint32(nil, uint32(len(position))))
	h.Write([]byte(scope))
	return h.Sum(nil)[:tokenSumBytes]
}

// seal returns the token for a position.
func (scope tokenScope) seal(position []byte) string {
	token := append([]byte{tokenVersion}, scope.sum(position)...)
	return base64.RawURLEncoding.EncodeToString(append(token, position...))
}

// open returns the position in token, or an [*lease.InvalidError].
func (scope tokenScope) open(token string) ([]byte, error) {
	const header = 1 + tokenSumBytes
	if len(token) > base64.RawURLEncoding.EncodedLen(header+lease.MaxKeyBytes) {
		return nil, wire.ErrPageToken(token)
	}
	data, err := base64.RawURLEncoding.DecodeString(token)
	if err != nil || len(data) < header {
		return nil, wire.ErrPageToken(token)
	}
	position := data[header:]
	// Building the token again checks its version, its checksum and its encoding at once.
	if scope.seal(position) != token {
		return nil, wire.ErrPageToken(token)
	}
	return position, nil
}

func sealListToken(r lease.ListRequest, after string) string {
	return listTokenScope(r).seal([]byte(after))
}

// openListToken returns the key after which r's page begins; "" for the first page.
func openListToken(r lease.ListRequest) (string, error) {
	if r.PageToken == "" {
		return "", nil
	}
	position, err := listTokenScope(r).open(r.PageToken)
	return string(position), err
}

func sealHistoryToken(r lease.HistoryRequest, after query.OpPosition) string {
	position := binary.BigEndian.AppendUint64(nil, after.Index)
	return historyTokenScope(r).seal(binary.BigEndian.AppendUint32(position, after.Ordinal))
}

// openHistoryToken returns the position after which r's page begins; zero for the first
// page, unless r names the index from which it begins.
func openHistoryToken(r lease.HistoryRequest) (query.OpPosition, error) {
	if r.PageToken == "" {
		if r.FromIndex == 0 {
			return query.OpPosition{}, nil
		}
		// To include all of the entry at FromIndex, begin after the last possible operation of the entry before
		// it.
		return query.OpPosition{Index: r.FromIndex - 1, Ordinal: math.MaxUint32}, nil
	}

	position, err := historyTokenScope(r).open(r.PageToken)
	if err != nil {
		return query.OpPosition{}, err
	}
	if len(position) != indexBytes+ordinalBytes {
		return query.OpPosition{}, wire.ErrPageToken(r.PageToken)
	}

	return query.OpPosition{
		Index:   binary.BigEndian.Uint64(position),
		Ordinal: binary.BigEndian.Uint32(position[indexBytes:]),
	}, nil
}
