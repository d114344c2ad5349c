package fsm

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// The format of a [meta] in snapshots and backups. restore has the fields of [restoreState].
//
//	meta    = version index term opened now latest-end keys sessions last-session settings
//	          lifecycle-count renewal-count sum base-epoch longest-ttl restore
//	restore = id last keys hold-off finished held-until [predecessors]
//
// version, opened and finished (0 or 1) are a byte, sum is four big-endian words, id, last and
// predecessors are bytes with their length before them, and everything else is a uvarint. There are settings only
// if opened is 1.

const metaVersion = 3

// meta is the part of the state that belongs to no key or session. It is small, so each entry works on a copy.
type meta struct {
	index, term uint64 // of the last entry applied
	// opened is set by the first opening entry. Until then the state has no clock or settings.
	opened bool
	// now is the cluster clock. Invariant: it never decreases.
	now lease.Instant
	// latestEnd is the latest expiry that a lease or session ever had. Invariant: it never decreases.
	latestEnd lease.Instant
	keys      uint64 // the number of records
	settings  Settings
	// sessions is the number of unexpired sessions.
	sessions uint64
	// lastSession is the highest session ID so far. Invariant: it never decreases.
	lastSession lease.SessionID
	// operationCounts has the sizes of the two indexes that make up the history of all keys. The second index
	// has the renewals, and the first all other ("lifecycle") operations.
	operationCounts [2]uint64
	// sum is the sum of the hashes of all records and sessions, from which the digest is computed.
	sum hashSum
	// baseEpoch is the epoch above which new keys start. No retired key had a higher one. Invariant: it
	// never decreases.
	baseEpoch uint64
	// longestTTL is the longest TTL that was ever granted.
	longestTTL time.Duration
	// restore is the progress of a restore from a backup, if there was one.
	restore restoreState
}

func appendMeta(b []byte, m meta) []byte {
	b = append(b, metaVersion)
	b = binary.AppendUvarint(b, m.index)
	b = binary.AppendUvarint(b, m.term)
	b = appendBool(b, m.opened)
	b = binary.AppendUvarint(b, uint64(m.now))
	b = binary.AppendUvarint(b, uint64(m.latestEnd))
	b = binary.AppendUvarint(b, m.keys)
	b = binary.AppendUvarint(b, m.sessions)
	b = binary.AppendUvarint(b, uint64(m.lastSession))
	if m.opened {
		b = appendSettings(b, m.settings)
	}

	for _, n := range m.operationCounts {
		b = binary.AppendUvarint(b, n)
	}
	for _, word := range m.sum {
		b = binary.BigEndian.AppendUint64(b, word)
	}
	return m.appendRecovery(b)
}

// appendRecovery appends the base epoch, the longest TTL and the state of a restore.
func (m meta) appendRecovery(b []byte) []byte {
	b = binary.AppendUvarint(b, m.baseEpoch)
	b = binary.AppendUvarint(b, uint64(m.longestTTL))
	r := m.restore
	b = appendText(b, r.id)
	b = appendText(b, r.lastKey)
	for _, n := range []uint64{r.totalKeys, uint64(r.holdOff)} {
		b = binary.AppendUvarint(b, n)
	}
	b = appendBool(b, r.finished)
	b = binary.AppendUvarint(b, uint64(r.heldUntil))
	return appendPredecessors(b, r.predecessors)
}

// decodeMeta is the inverse of appendMeta.
func decodeMeta(value string) (meta, *decodeError) {
	r := &reader{in: value}
	if version := r.byte(); version != metaVersion {
		r.fail(fmt.Sprintf("unsupported meta version %d, expected %d", version, metaVersion))
	}

	m := meta{index: r.uvarint(), term: r.uvarint(), opened: r.bool()}
	m.now = lease.Instant(r.atMost(maxInstant, "cluster clock"))
	m.latestEnd = lease.Instant(r.atMost(math.MaxInt64, "latest expiry"))
	m.keys = r.uvarint()
	m.sessions = r.uvarint()
	m.lastSession = r.sessionID()
	if m.opened {
		m.settings = r.settings()
	}

	for i := range m.operationCounts {
		m.operationCounts[i] = r.uvarint()
	}
	for i := range m.sum {
		m.sum[i] = r.fixed64()
	}

	m.baseEpoch = r.atMost(MaxBase, "base epoch")
	m.longestTTL = time.Duration(r.atMost(uint64(lease.MaxTTL), "longest TTL"))
	m.restore = restoreState{
		id:        r.text(),
		lastKey:   r.text(),
		totalKeys: r.uvarint(),
		holdOff:   time.Duration(r.atMost(uint64(MaxHoldOff), "hold-off")),
		finished:  r.bool(),
		heldUntil: lease.Instant(r.atMost(math.MaxInt64, "hold-off deadline")),
	}
	m.restore.predecessors = r.predecessors()
	return m, r.end()
}
