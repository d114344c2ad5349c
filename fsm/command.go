package fsm

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/setting"
	"github.com/leasenode/leasenode/lease"
)

// This file encodes the log entries that a leader proposes. command_read.go decodes them. The format is permanent.
//
// A node stops at an entry that it cannot decode, and every node gets the same entries. So the functions here
// panic instead of returning such an entry.
//
// Each entry begins with a byte for its format version, and a byte for its kind. The rest depends on the kind:
//
//	kind 1:  wall setting... [ epoch-floor | await-restore ]   a leader's first entry: see [Opening]
//	kind 2:  reading term wall count mutation...               a batch: see [Stamp] and [EncodeMutation]
//	kind 3:  count ( number setting )...                       a change of settings: see [EncodeChanges]
//	kind 4:  reading term wall step                            a step of a restore from a backup: see [RestoreStep]
//
// In this notation, | separates alternatives, [ ] is optional, and ... repeats. Numbers are uvarints unless stated
// otherwise. reading (the cluster clock) and wall (the time of day) are in nanoseconds.

// EntryVersion is the highest log entry version that this binary supports. Every binary must apply
// entries of a given version identically, so even changing a limit requires a new version.
const EntryVersion = 3

// MinEntryVersion is the lowest supported version of log entries. No release wrote a lower one.
const MinEntryVersion = setting.MinEntryVersion

// OperationVersion returns the first entry version that has op. For an unknown operation it is
// higher than every version.
func OperationVersion(op lease.Op) uint64 {
	switch op {
	case lease.OpAcquire, lease.OpRenew, lease.OpRelease, lease.OpForget, lease.OpEvict, lease.OpRetire,
		protocol.OpOpenSession, protocol.OpRenewSession, protocol.OpDetach:
		return MinEntryVersion
	default:
		return math.MaxUint64
	}
}

const (
	// MaxEntryBytes is the maximum total size of the mutations in one log entry, as
	// [EncodeMutation] returns them. The header of [EncodeBatch], at most maxHeaderBytes, is not
	// counted.
	MaxEntryBytes  = 512 << 10
	maxHeaderBytes = 2 + 4*binary.MaxVarintLen64 // version and kind; reading, term, wall and count
)

const (
	kindOpening  = 1
	kindBatch    = 2
	kindSettings = 3
	kindRestore  = 4
)

// A marker is the first byte of an optional part of a mutation: see [EncodeMutation]. No operation has these numbers.
const (
	quotaMarker   = 0x80
	keepMarker    = 0x81
	sessionMarker = 0x82
)

const (
	// maxInstant is the highest reading of the cluster clock. Adding the longest TTL to it does not overflow.
	maxInstant = math.MaxInt64 - uint64(lease.MaxTTL)
	// maxWall is the highest wall time, in the year 2116. The cluster clock starts at a wall time, and can run
	// for another 146 years even from this one.
	maxWall = uint64(1) << 62
)

// minMutationBytes is the length of the shortest mutation: op, key, owner, epoch.
const minMutationBytes = 4

// Opening is the first entry of a new leader's term. Applying it tells the leader where the cluster clock
// stands. Its fields initialize a new cluster, so only those of the very first opening have an effect.
type Opening struct {
	// Wall is the proposer's wall time, limited to 1970 to 2116. The cluster clock starts from it.
	Wall time.Time
	// Settings are the initial settings. A field of 0 means its default. The entry has all settings that exist in its
	// version, in the order of [Settings].
	Settings Settings
	// EpochFloor is the epoch above which new keys start: at most [lease.MaxEpochFloor]. It is omitted from the entry
	// if it is 0.
	EpochFloor uint64
	// AwaitRestore makes the cluster reject acquires until a backup has been restored, and the leases of the old
	// cluster have had time to expire. It takes the place of EpochFloor, and is encoded as the bytes 0 and 1.
	AwaitRestore bool
}

// Stamp holds the leader's clock readings at the time when it finished collecting a batch.
type Stamp struct {
	// Reading is the leader's reading of the cluster clock, after the last mutation was added
	// to the batch: 0 to 2^63 - 1 - [lease.MaxTTL].
	Reading lease.Instant
	// Term is the term in which Reading was taken.
	Term uint64
	// Wall is the wall time for the history, limited to 1970 to 2116. No decision uses it.
	Wall time.Time
}

// EncodeOpening returns o as a log entry. It panics if the settings, with defaults for those that are 0, do not pass
// [Settings.Validate].
func EncodeOpening(o Opening) []byte {
	s := withDefaults(o.Settings)
	if err := s.Validate(); err != nil {
		panic(fmt.Sprintf("fsm: invalid settings in opening entry: %v", err))
	}
	b := []byte{byte(s.EntryVersion), kindOpening}
	b = binary.AppendUvarint(b, wallNanos(o.Wall))
	b = appendSettings(b, s)
	if o.AwaitRestore {
		return append(b, 0, 1) // an epoch floor of 0, which is never written otherwise, and "true"
	}
	if o.EpochFloor > 0 {
		b = binary.AppendUvarint(b, o.EpochFloor)
	}
	return b
}

// RaiseEntryVersion returns the settings change that upgrades the cluster's entry version.
func RaiseEntryVersion(to uint64) map[string]uint64 {
	return map[string]uint64{setting.EntryVersionName: to}
}

// SetEntryVersion sets the version of an encoded entry, which is [MinEntryVersion] otherwise.
// Later versions only add to the format.
func SetEntryVersion(entry []byte, version uint64) { entry[0] = byte(version) }

// EncodeChanges returns a log entry that changes settings by name. It panics on an unknown setting. Values are
// validated when the entry is applied.
//
// In the entry, a setting's number is its position in [Settings], from 0. The numbers are in ascending order.
func EncodeChanges(changes map[string]uint64) []byte {
	b := binary.AppendUvarint([]byte{MinEntryVersion, kindSettings}, uint64(len(changes)))
	found := 0
	for number, f := range (&Settings{}).Fields() {
		if value, ok := changes[f.Name]; ok {
			b = binary.AppendUvarint(b, uint64(number))
			b = binary.AppendUvarint(b, value)
			found++
		}
	}
	if found != len(changes) {
		panic(fmt.Sprintf("fsm: unknown setting in %v", changes))
	}
	return b
}

// EncodeBatch returns a log entry with mutations that [EncodeMutation] has encoded. Without
// any, the entry is a tick, which only advances the clock. EncodeBatch panics if the mutations
// exceed [MaxEntryBytes] together, or if the reading is out of range.
func EncodeBatch(s Stamp, bodies [][]byte) []byte {
	size := 0
	for _, body := range bodies {
		size += len(body)
	}

	if size > MaxEntryBytes || uint64(s.Reading) > maxInstant {
		panic(fmt.Sprintf("fsm: invalid batch: %d bytes (limit %d), clock reading %d (limit %d)",
			size, MaxEntryBytes, s.Reading, maxInstant))
	}

	b := make([]byte, 0, maxHeaderBytes+size)
	b = append(b, MinEntryVersion, kindBatch)
	b = appendStamp(b, s)
	b = binary.AppendUvarint(b, uint64(len(bodies)))
	for _, body := range bodies {
		b = append(b, body...)
	}
	return b
}

func appendStamp(b []byte, s Stamp) []byte {
	b = binary.AppendUvarint(b, uint64(s.Reading))
	b = binary.AppendUvarint(b, s.Term)
	return binary.AppendUvarint(b, wallNanos(s.Wall))
}

// EncodeMutation encodes m for [EncodeBatch]. It panics if the operation is unknown. The limits of m are checked when
// the entry is applied.
//
// The encoding has only the fields that the operation, op, uses:
//
//	acquire       = [ quota ] op key owner ttl request-id attributes
//	renew         = [ session ] op key owner epoch ttl
//	release       = [ keep ] op key owner epoch
//	forget        = op key owner epoch
//	evict         = op key epoch mode by
//	retire        = op key mode by
//	open_session  = op owner identity ttl session-quota
//	renew_session = op owner identity id acknowledged
//	detach        = op owner identity id key
//
//	quota      = 0x80 prefix keys attribute-bytes    the limits for keys with that prefix
//	keep       = 0x81 ttl                            the delay of the release; not 0
//	session    = 0x82 id identity                    the session to attach the lease to; id is not 0
//	attributes = count ( name value )...             ascending by name
//
// op and mode are one byte each, and ttl is a zigzag varint of nanoseconds. The strings (key, owner, identity,
// request-id, name, value, prefix and by) are preceded by their length. All other fields are uvarints.
func EncodeMutation(m protocol.Mutation) []byte {
	const typicalNumberBytes = 32
	b := make([]byte, 0, typicalNumberBytes+len(m.Key)+len(m.Owner)+len(m.RequestID)+len(m.Identity))
	if q := m.Quota; q != nil && m.Op == lease.OpAcquire {
		b = append(b, quotaMarker)
		b = appendText(b, q.Prefix)
		b = binary.AppendUvarint(b, q.Keys)
		b = binary.AppendUvarint(b, q.AttributeBytes)
	}
	if m.Session != 0 && m.Op == lease.OpRenew {
		b = append(b, sessionMarker)
		b = binary.AppendUvarint(b, uint64(m.Session))
		b = appendText(b, m.Identity)
	}

	if m.Keep != 0 && m.Op == lease.OpRelease {
		b = append(b, keepMarker)
		b = binary.AppendVarint(b, int64(m.Keep))
	}
	b = append(b, byte(m.Op))
	return appendOperation(b, m)
}

// appendOperation appends the fields that follow the op.
func appendOperation(b []byte, m protocol.Mutation) []byte {
	switch m.Op {
	case lease.OpAcquire:
		b = appendText(b, m.Key)
		b = appendText(b, m.Owner)
		b = binary.AppendVarint(b, int64(m.TTL))
		b = appendText(b, m.RequestID)
		return appendAttributes(b, m.Attributes)
	case lease.OpRenew:
		b = appendText(b, m.Key)
		b = appendText(b, m.Owner)
		b = binary.AppendUvarint(b, m.Epoch)
		return binary.AppendVarint(b, int64(m.TTL))
	case lease.OpRelease, lease.OpForget:
		b = appendText(b, m.Key)
		b = appendText(b, m.Owner)
		return binary.AppendUvarint(b, m.Epoch)
	case lease.OpEvict:
		b = appendText(b, m.Key)
		b = binary.AppendUvarint(b, m.Epoch)
		b = append(b, byte(m.Mode))
		return appendText(b, m.By)
	case lease.OpRetire:
		b = appendText(b, m.Key)
		b = append(b, byte(m.Mode))
		return appendText(b, m.By)
	case protocol.OpOpenSession:
		b = appendText(b, m.Owner)
		b = appendText(b, m.Identity)
		b = binary.AppendVarint(b, int64(m.TTL))
		return binary.AppendUvarint(b, m.SessionQuota)
	case protocol.OpRenewSession:
		b = appendText(b, m.Owner)
		b = appendText(b, m.Identity)
		b = binary.AppendUvarint(b, uint64(m.Session))
		return binary.AppendUvarint(b, m.Acknowledged)
	case protocol.OpDetach:
		b = appendText(b, m.Owner)
		b = appendText(b, m.Identity)
		b = binary.AppendUvarint(b, uint64(m.Session))
		return appendText(b, m.Key)
	default:
		panic(fmt.Sprintf("fsm: unknown operation %v", m.Op))
	}
}

func appendAttributes(b []byte, attributes map[string]string) []byte {
	b = binary.AppendUvarint(b, uint64(len(attributes)))
	if len(attributes) == 0 { // sorting would allocate
		return b
	}
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		b = appendText(b, name)
		b = appendText(b, attributes[name])
	}
	return b
}

// appendSettings appends the values of the settings that exist in the entry version of s.
func appendSettings(b []byte, s Settings) []byte {
	for _, f := range s.Fields() {
		if f.Since <= s.EntryVersion {
			b = binary.AppendUvarint(b, *f.Value)
		}
	}
	return b
}

// wallNanos returns t in nanoseconds since 1970, limited to 0 to maxWall: a wrong wall clock
// must not overflow or stop a node.
func wallNanos(t time.Time) uint64 {
	switch {
	case t.Before(time.Unix(0, 0)):
		return 0
	case t.After(time.Unix(0, int64(maxWall))):
		return maxWall
	default:
		return uint64(t.UnixNano())
	}
}

func wallTime(nanos uint64) time.Time { return time.Unix(0, int64(nanos)).UTC() }
