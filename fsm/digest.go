package fsm

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"github.com/leasenode/leasenode/fsm/query"
)

// The digest of the state contains an additive multiset hash of all records: the SHA-256
// hashes of the records, added as four words of 64 bits, each modulo 2^64. A changed record
// costs a subtraction and an addition, and the order of the records does not matter.
//
// The construction is AdHash (Bellare and Micciancio, "A New Paradigm for Collision-Free
// Hashing: Incrementality at Reduced Cost", EUROCRYPT 1997), applied to multisets as in
// MSet-Add-Hash (Clarke et al., "Incremental Multiset Hash Functions and Their Application to
// Memory Integrity Checking", ASIACRYPT 2003), but without a secret key.
//
// It finds accidents: faults of programs, memory and disks. It is not collision-resistant
// against someone who chooses the keys: sums this short can be made to collide with a
// generalized birthday attack (Wagner, CRYPTO 2002).

const (
	// Every node keeps the digests at the multiples of digestInterval, so that nodes that
	// have applied different numbers of entries have some in common.
	digestInterval = 64
	// recentDigests is the number of latest entries whose digests are kept.
	recentDigests = 16
	// maxDigests limits the kept digests.
	maxDigests = 64
)

// hashSum is a sum of record hashes, word by word, modulo 2^64.
type hashSum [4]uint64

func (s *hashSum) add(m hashSum) {
	for i := range s {
		s[i] += m[i]
	}
}

func (s *hashSum) subtract(m hashSum) {
	for i := range s {
		s[i] -= m[i]
	}
}

// recordHash returns the SHA-256 of the key's length as a uvarint, the key, and the record's
// value. It reuses the memory of buffer, which may be nil, and returns it for the next call.
func recordHash(buffer []byte, key string, value []byte) (hashSum, []byte) {
	buffer = append(appendText(buffer[:0], key), value...)
	sum := sha256.Sum256(buffer)
	var s hashSum
	for i := range s {
		s[i] = binary.BigEndian.Uint64(sum[8*i:])
	}
	return s, buffer
}

// digest returns the digest of the state that m belongs to. It covers neither the term, which
// is the log's, nor the index of operations, which follows from the records.
func (m meta) digest() query.Digest {
	b := m.appendRecovery(append(make([]byte, 0, 256), "leasenode state 2\n"...))
	words := []uint64{m.index, uint64(m.now), uint64(m.latestEnd), m.keys}
	for _, f := range m.settings.fields() {
		if f.since <= m.settings.EntryVersion {
			words = append(words, *f.value)
		}
	}
	for _, word := range append(words, m.sum[:]...) {
		b = binary.BigEndian.AppendUint64(b, word)
	}
	return query.Digest{Index: m.index, Sum: sha256.Sum256(b)}
}

// keptDigests are digests to compare with other nodes, ascending by index: those of the
// latest entries and those at multiples of digestInterval.
type keptDigests []query.Digest

// add adds d and removes the digests that are no longer to be kept, in place.
func (k *keptDigests) add(d query.Digest) {
	if n := len(*k) - recentDigests; n >= 0 && (*k)[n].Index%digestInterval != 0 {
		*k = slices.Delete(*k, n, n+1)
	}
	*k = append(*k, d)
	if len(*k) > maxDigests {
		*k = slices.Delete(*k, 0, len(*k)-maxDigests)
	}
}
