package statestore

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
)

// folderOf returns the part of the names of key's objects that is in front of the epoch. It differs for
// each key. People can read it: bytes other than a-z, 0-9, '-' and '.' are written as '_' and two hex
// digits. A key that would become too long ends with "__" and its hash, which no other has.
func folderOf(key string) string {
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

// ref names an object of a key. Each call of Open has its own generation within the epoch. Number 0 is
// the opening of the generation, and the others are its images in order.
type ref struct{ epoch, generation, number uint64 }

// none is no object: epochs begin at 1.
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
