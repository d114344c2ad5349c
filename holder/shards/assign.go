package shards

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"hash/fnv"
	"slices"
)

// keySet holds the keys in a canonical order.
type keySet struct {
	keys   []string
	hashes []uint64
	// id is a hash of the keys and the algorithm. Only members with the same id compute the same
	// assignment.
	id string
}

// algorithm identifies the assignment algorithm. Change it whenever [keySet.assign] changes.
const algorithm = "rendezvous/1"

// newKeySet returns the set of keys, which may be in any order.
func newKeySet(keys []string) keySet {
	type hashed struct {
		key  string
		hash uint64
	}
	sorted := make([]hashed, len(keys))
	for i, key := range keys {
		sorted[i] = hashed{key, mix(hash(key))}
	}
	slices.SortFunc(sorted, func(a, b hashed) int {
		return cmp.Or(cmp.Compare(a.hash, b.hash), cmp.Compare(a.key, b.key))
	})
	s := keySet{keys: make([]string, len(keys)), hashes: make([]uint64, len(keys))}
	sum := sha256.New()
	sum.Write([]byte(algorithm))
	for i, k := range sorted {
		s.keys[i], s.hashes[i] = k.key, k.hash
		sum.Write(binary.BigEndian.AppendUint64(nil, uint64(len(k.key))))
		sum.Write([]byte(k.key))
	}
	s.id = hex.EncodeToString(sum.Sum(nil)[:8])
	return s
}

// assign returns the index of each key's member. members must be sorted and not empty. Each key in
// turn goes to its highest-ranking member with spare capacity. Every member gets
// len(keys)/len(members) keys, and the remainder is spread one each.
func (s keySet) assign(members []string) []int {
	hashes := make([]uint64, len(members))
	for i, member := range members {
		hashes[i] = mix(hash(member))
	}
	least, over := len(s.keys)/len(members), len(s.keys)%len(members)
	loads := make([]int, len(members))
	assigned := make([]int, len(s.keys))
	for k := range s.keys {
		best, rank := -1, uint64(0)
		for m, load := range loads {
			if load > least || load == least && over == 0 {
				continue
			}
			if r := mix(s.hashes[k] ^ hashes[m]); best < 0 || r > rank {
				best, rank = m, r
			}
		}
		if loads[best] == least {
			over--
		}
		loads[best]++
		assigned[k] = best
	}
	return assigned
}

func hash(s string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(s))
	return h.Sum64()
}

// mix spreads every bit of x over all bits of the result: the finalizer of splitmix64.
func mix(x uint64) uint64 {
	x ^= x >> 30
	x *= 0xbf58476d1ce4e5b9
	x ^= x >> 27
	x *= 0x94d049bb133111eb
	return x ^ x>>31
}
