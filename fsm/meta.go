package fsm

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// The format of a [meta] in snapshots and backups. The fields of meta and of [restoreState] are in this order:
//
//	entryVersion()                              byte
//	index, term                                 uvarints
//	opened                                      byte, 0 or 1
//	now, latestEnd, keys, sessions, lastSession uvarints
//	settings                                    only if opened is 1
//	operationCounts                             two uvarints
//	sum                                         four big-endian words of 8 bytes
//	baseEpoch, longestTTL                       uvarints
//	restore.id, restore.lastKey                 length-prefixed strings
//	restore.totalKeys, restore.holdOff          uvarints
//	restore.finished                            byte, 0 or 1
//	restore.heldUntil                           uvarint
//	restore.predecessors                        length-prefixed string, omitted if empty

// meta is the part of the state that belongs to no key or session. It is small, so each entry works on a copy.
type meta struct {
	index, term uint64 // of the last entry applied
	// opened is set once the cluster's first leader has committed its first ("opening") entry. Until then the state has
	// no clock or settings.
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
	// operationCounts has the number of operations in the history of all keys: [1] counts the renewals, and [0] all
	// other operations.
	operationCounts [2]uint64
	// sum is the sum of the hashes of all records and sessions. It goes into the digest, by which nodes compare their
	// states.
	sum hashSum
	// baseEpoch is the epoch above which new keys start. It is at least the last epoch of every retired (deleted) key,
	// so that no epoch repeats. Invariant: it never decreases.
	baseEpoch uint64
	// longestTTL is the longest TTL that was ever granted.
	longestTTL time.Duration
	// restore is the progress of a restore from a backup, if there was one. It includes the "hold-off", the time after
	// a restore in which nothing is granted.
	restore restoreState
}

// entryVersion returns the version of the state's format. There are no settings before the first opening entry.
func (m meta) entryVersion() uint64 { return max(m.settings.EntryVersion, MinEntryVersion) }

func appendMeta(b []byte, m meta) []byte {
	b = append(b, byte(m.entryVersion()))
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
	b = binary.AppendUvarint(b, r.totalKeys)
	b = binary.AppendUvarint(b, uint64(r.holdOff))
	b = appendBool(b, r.finished)
	b = binary.AppendUvarint(b, uint64(r.heldUntil))
	return appendPredecessors(b, r.predecessors)
}

// decodeMeta is the inverse of appendMeta.
func decodeMeta(value string) (meta, *decodeError) {
	r := &reader{in: value}
	version := uint64(r.byte())
	m := meta{index: r.uvarint(), term: r.uvarint(), opened: r.bool()}
	m.now = lease.Instant(r.atMost(maxInstant, "cluster clock"))
	m.latestEnd = lease.Instant(r.atMost(math.MaxInt64, "latest expiry"))
	m.keys = r.uvarint()
	m.sessions = r.uvarint()
	m.lastSession = r.sessionID()
	if m.opened {
		m.settings = r.settings()
	}
	if version != m.entryVersion() {
		r.fail(fmt.Sprintf("version %d differs from the entry version %d", version, m.entryVersion()))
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
