package fsm

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// The digest of the state contains an additive multiset hash of all records, in four words of 64
// bits, each modulo 2^64. A record contributes the SHA-256 of its grant section, and to the first word
// an XXH64 for the end of its lease and for each renewal. So a renewal updates the sum in constant
// time, and the order of the records does not matter.
//
// The construction is AdHash (Bellare and Micciancio, "A New Paradigm for Collision-Free
// Hashing: Incrementality at Reduced Cost", EUROCRYPT 1997), applied to multisets as in
// MSet-Add-Hash (Clarke et al., "Incremental Multiset Hash Functions and Their Application to
// Memory Integrity Checking", ASIACRYPT 2003), but without a secret key.
//
// It detects accidents: software, memory and disk faults. It is not collision-resistant
// against someone who chooses the keys: sums this short can be made to collide with a
// generalized birthday attack (Wagner, CRYPTO 2002).

const (
	// Nodes retain the digests at multiples of digestInterval, so that nodes at different applied
	// indexes have some in common.
	digestInterval = 64
	// recentDigests is the number of latest entries whose digests are kept.
	recentDigests = 16
	// maxDigests limits the retained digests.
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

// grantHash returns the SHA-256 of the key's length as a uvarint, the key, and the grant section of
// value. It reuses the memory of buffer, which may be nil, and returns it for the next call.
func grantHash(buffer []byte, key string, value []byte) (hashSum, []byte) {
	buffer = append(appendText(buffer[:0], key), grantSection(value)...)
	sum := sha256.Sum256(buffer)
	var s hashSum
	for i := range s {
		s[i] = binary.BigEndian.Uint64(sum[8*i:])
	}
	return s, buffer
}

// addRecord adds all parts of r, whose encoding is value. It uses buffer as grantHash does.
func (s *hashSum) addRecord(buffer []byte, r *stored, value []byte) []byte {
	hash, buffer := grantHash(buffer, r.record.Key, value)
	s.add(hash)
	s.updateRenewals(change{after: r})
	return buffer
}

// updateRenewals accounts for what c changes outside the grant section.
func (s *hashSum) updateRenewals(c change) {
	key := xxhash.Sum64String(c.key())
	var removed, added []moment
	if c.before != nil {
		removed = c.before.renewals
		s[0] -= moment{at: c.before.record.LeaseUntil}.hash(key)
	}
	if c.after != nil {
		added = c.after.renewals
		s[0] += moment{at: c.after.record.LeaseUntil}.hash(key)
	}
	if c.op == lease.OpRenew { // all others are in both
		removed, added = removed[:len(removed)+1-len(added)], added[len(added)-1:]
	}
	for _, m := range removed {
		s[0] -= m.hash(key)
	}
	for _, m := range added {
		s[0] += m.hash(key)
	}
}

func (m moment) hash(key uint64) uint64 {
	var b [5 * 8]byte
	for i, word := range [...]uint64{key, m.position.Index, uint64(m.position.Ordinal), uint64(m.at), m.wall} {
		binary.LittleEndian.PutUint64(b[8*i:], word)
	}
	return xxhash.Sum64(b[:])
}

// digest returns the digest of the state that m belongs to. It covers neither the term, which
// is the log's, nor the index of operations, which follows from the records.
func (m meta) digest() query.Digest {
	b := m.appendRecovery(append(make([]byte, 0, 256), "leasenode state 2\n"...))
	words := []uint64{m.index, uint64(m.now), uint64(m.latestEnd), m.keys}
	for _, f := range m.settings.Fields() {
		if f.Since <= m.settings.EntryVersion {
			words = append(words, *f.Value)
		}
	}
	for _, word := range append(words, m.sum[:]...) {
		b = binary.BigEndian.AppendUint64(b, word)
	}
	return query.Digest{Index: m.index, Sum: sha256.Sum256(b)}
}

// digestHistory holds digests to compare with other nodes, in index order: the most recent ones,
// and those at multiples of digestInterval.
type digestHistory []query.Digest

// add appends d and prunes old digests in place.
func (k *digestHistory) add(d query.Digest) {
	if n := len(*k) - recentDigests; n >= 0 && (*k)[n].Index%digestInterval != 0 {
		*k = slices.Delete(*k, n, n+1)
	}
	*k = append(*k, d)
	if len(*k) > maxDigests {
		*k = slices.Delete(*k, 0, len(*k)-maxDigests)
	}
}
