package fsm

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"github.com/leasenode/leasenode/internal/state/query"
)

// This file computes the digest, a hash of the whole state. Nodes compare their digests at the same log index
// to detect that their states have diverged. There is a digest after every entry, so computing one must not
// read all records.

// The digest of the state contains an additive multiset hash of all records and sessions: the sum of
// their SHA-256 hashes, in four words of 64 bits, each modulo 2^64. So a change updates the sum in
// constant time, and the order of the records does not matter.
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

// addSessionRow adds a row of the sessions bucket. Attachments are left out, because they follow from the records.
func (s *hashSum) addSessionRow(r row) {
	if !r.isAttachment() {
		s.add(valueHash(r.key, r.value))
	}
}

// valueHash returns the SHA-256 of the key's length as a uvarint, the key, and the value. It is zero
// if value is nil.
func valueHash(key string, value []byte) (s hashSum) {
	if value == nil {
		return s
	}
	b := make([]byte, 0, 512)
	b = appendText(b, key)
	b = append(b, value...)
	sum := sha256.Sum256(b)
	for i := range s {
		s[i] = binary.BigEndian.Uint64(sum[8*i:])
	}
	return s
}

// digest returns the digest of the state that m belongs to. m.sum stands for the records and sessions. The
// digest omits the term, which is a property of the log, and the lookup tables that are derived from the
// records.
func (m meta) digest() query.Digest {
	b := append(make([]byte, 0, 256), "leasenode state 3\n"...)
	b = m.appendRecovery(b) // the base epoch, the longest TTL and the state of a restore
	words := []uint64{m.index, uint64(m.now), uint64(m.latestEnd), m.keys, m.sessions, uint64(m.lastSession)}
	for _, f := range m.settings.Fields() {
		if f.Since <= m.settings.EntryVersion { // skip settings that older nodes of the cluster may not know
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
//
// After entry 200, for example, it has the digests at 64, 128, and 185 to 200.
type digestHistory []query.Digest

// add appends d and prunes old digests in place.
func (h *digestHistory) add(d query.Digest) {
	// The digest at n is no longer among the recent ones. It stays only if it is at a multiple of the interval.
	if n := len(*h) - recentDigests; n >= 0 && (*h)[n].Index%digestInterval != 0 {
		*h = slices.Delete(*h, n, n+1)
	}
	*h = append(*h, d)
	if len(*h) > maxDigests {
		*h = slices.Delete(*h, 0, len(*h)-maxDigests)
	}
}
