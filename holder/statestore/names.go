package statestore

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
)

// keyDir returns the first segment of key's object names, which is unique and readable. Bytes other
// than a-z, 0-9, '-' and '.' are escaped as '_' and two hex digits. Long results are truncated and
// end with "__" and a hash of the key.
func keyDir(key string) string {
	const most, kept = 160, 90
	var b strings.Builder
	for i := range len(key) {
		switch c := key[i]; {
		case 'a' <= c && c <= 'z', '0' <= c && c <= '9', c == '-', c == '.' && i > 0:
			b.WriteByte(c)
		default:
			fmt.Fprintf(&b, "_%02x", c)
		}
	}
	dir := b.String()
	if len(dir) <= most {
		return dir
	}
	hash := sha256.Sum256([]byte(key))
	return dir[:kept] + "__" + hex.EncodeToString(hash[:])
}

// ref identifies an object of a key. Each Open has its own generation within the epoch. Number 0 is
// the generation's open marker, followed by its checkpoints.
type ref struct{ epoch, generation, number uint64 }

// none refers to no object, since epochs start at 1.
var none = ref{}

func (r ref) before(other ref) bool {
	return cmp.Or(cmp.Compare(r.epoch, other.epoch), cmp.Compare(r.generation, other.generation), cmp.Compare(r.number, other.number)) < 0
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
