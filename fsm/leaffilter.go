package fsm

import (
	"math"

	"github.com/cespare/xxhash/v2"
)

// leafFilter is a Bloom filter of the keys in one leaf. It saves reading the leaf to learn that a key is new. With 20
// keys in the leaf, it lets 1% of the others through.
//
// It must never exclude a key that exists, or that key's epochs would start over. So it is built anew from the content
// of each written page, and its bits are inverted: a key clears them, and the zero value excludes nothing.
type leafFilter [4]uint64

// filterBits is the number of bits of each key. One byte of the key's hash selects each.
const filterBits = 3

func filterOf(leaf rawPage) leafFilter {
	f := leafFilter{math.MaxUint64, math.MaxUint64, math.MaxUint64, math.MaxUint64}
	for i := range leaf.count() {
		key, _ := leaf.element(i)
		f = f.with(key)
	}
	return f
}

// with returns a filter that also lets key through.
func (f leafFilter) with(key []byte) leafFilter {
	hash := xxhash.Sum64(key)
	for range filterBits {
		bit := byte(hash)
		f[bit/64] &^= 1 << (bit % 64)
		hash >>= 8
	}
	return f
}

// excludes reports whether the leaf certainly lacks key.
func (f leafFilter) excludes(key []byte) bool { return f.with(key) != f }
