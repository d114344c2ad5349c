package fsm_test

import (
	"bytes"
	"errors"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// These tests cover the encoding of log entries. batch encodes mutations as one entry, and golden compares bytes with a
// file in testdata. fsm.Reencode decodes an entry and encodes it again, so its error is the decoder's.

// A hand-written entry begins with its version and its kind. command.go describes the rest. An opening is the first
// entry of a leader's term, and a batch has mutations and a stamp with the leader's time and term.
const (
	v3 = 3

	kindOpening  = 1
	kindBatch    = 2
	kindSettings = 3
	kindUnknown  = 5
)

var testStamp = fsm.Stamp{Reading: 1_772_366_400_123_456_789, Term: 7, Wall: startTime}

// entries returns one log entry of each kind, keyed by golden file name.
func entries() map[string][]byte {
	full := acquire("orgs/a", "host-1/é", "request-1", 10*time.Second)
	full.Attributes = map[string]string{"version": "1.2", "addr": "10.0.0.1:80", "empty": ""}
	return map[string][]byte{
		"entry-opening":         fsm.EncodeOpening(fsm.Opening{Wall: startTime, Settings: fsm.Settings{RetireAfter: 100_000_000}}),
		"entry-changes":         fsm.EncodeChanges(map[string]uint64{"max-keys": 300, "max-ttl-ms": 60_000, "retire-after-ms": 100_000_000}),
		"entry-sessions":        batch(testStamp, sessionMutations()...),
		"entry-tick":            batch(testStamp),
		"entry-acquire":         batch(testStamp, full),
		"entry-quota":           batch(testStamp, acquireWithin("a/k", protocol.PrefixQuota{Prefix: "a/", Keys: 300, AttributeBytes: 5})),
		"entry-renew":           batch(testStamp, renew("k", "x", 300, time.Minute)),
		"entry-release":         batch(testStamp, release("k", "x", math.MaxUint64)),
		"entry-forget":          batch(testStamp, forget("k", "x", 1)),
		"entry-batch":           batch(testStamp, acquire("k", "x", "", lease.MinTTL), release("k", "x", 1), acquire("k", "x", "r", -1)),
		"entry-evict":           batch(testStamp, evict("k", 300, lease.EvictNow, "ops")),
		"entry-retire":          batch(testStamp, retire("k", protocol.RetireIdle, "")),
		"entry-restore-begin":   fsm.EncodeRestore(testStamp, fsm.EncodeRestoreStep(restoreSteps()[0])),
		"entry-restore-records": fsm.EncodeRestore(testStamp, fsm.EncodeRestoreStep(restoreSteps()[1])),
		"entry-restore-finish":  fsm.EncodeRestore(testStamp, fsm.EncodeRestoreStep(restoreSteps()[2])),
	}
}

func sessionMutations() []protocol.Mutation {
	return []protocol.Mutation{
		{Op: protocol.OpOpenSession, Owner: "x", Identity: "app", TTL: time.Second, SessionQuota: 5},
		{Op: protocol.OpRenewSession, Owner: "x", Identity: "app", Session: 300, Acknowledged: 2},
		{Op: lease.OpRenew, Key: "k", Owner: "x", Epoch: 1, Identity: "app", Session: 300, TTL: time.Second},
		{Op: protocol.OpDetach, Key: "k", Owner: "x", Identity: "app", Session: 300},
	}
}

func TestEntryEncodingIsStable(t *testing.T) {
	for name, data := range entries() {
		golden(t, name, data)
		reencoded, err := fsm.Reencode(data)
		if err != nil || !bytes.Equal(reencoded, data) {
			t.Errorf("Reencode(%s) = %x, %v; want %x", name, reencoded, err, data)
		}
	}
}

// Decoding returns what was encoded, even for mutations that the lease rules would reject, such as an empty key.
func TestEntryRoundTrip(t *testing.T) {
	opening := fsm.Opening{Wall: startTime, Settings: fsm.Settings{
		MaxKeys:           1,
		MaxSessions:       5,
		HistoryGrants:     2,
		HistoryRenewals:   3,
		HistoryOperations: 4,
		MaxTTL:            500,
		EntryVersion:      3,
		RetireAfter:       3_600_000,
	}}
	if got, err := fsm.DecodeOpening(fsm.EncodeOpening(opening)); err != nil || got != opening {
		t.Errorf("DecodeOpening() = %v, %v; want %v", got, err, opening)
	}
	full := acquire("k", "x", "r", time.Hour)
	full.Attributes = map[string]string{"b": "1", "a": "2"}
	delayed := release("k", "x", 1)
	delayed.Keep = lease.MaxTTL
	mutations := []protocol.Mutation{
		full,
		delayed,
		renew("", "", 0, math.MinInt64),
		release("\xff", strings.Repeat("o", 5000), math.MaxUint64),
		forget("k", "x", 1),
	}
	stamp, got, err := fsm.DecodeBatch(batch(testStamp, mutations...))
	if err != nil || stamp != testStamp || !reflect.DeepEqual(got, mutations) {
		t.Errorf("DecodeBatch() = %v, %v, %v; want %v, %v", stamp, got, err, testStamp, mutations)
	}
	mutations = []protocol.Mutation{
		evict("k", 7, lease.EvictNow, "ops"),
		retire("k", lease.RetireWithFloor, "é"),
		evict("", 0, 99, ""),
	}
	mutations = append(mutations, sessionMutations()...)
	if _, got, err := fsm.DecodeBatch(batch(testStamp, mutations...)); err != nil || !reflect.DeepEqual(got, mutations) {
		t.Errorf("DecodeBatch() = %v, %v; want %v", got, err, mutations)
	}
}

// An entry can hold wall times from 1970 to 2^62 ns later. The cases are a time before that range, within it, just
// after it, and so late that its nanoseconds overflow an int64.
func TestOpeningAppliesDefaultsAndClampsWallTime(t *testing.T) {
	latest := time.Unix(0, 1<<62).UTC()
	for wall, want := range map[time.Time]time.Time{
		{}:                             time.Unix(0, 0).UTC(),
		startTime:                      startTime,
		latest.Add(time.Second):        latest,
		time.Unix(math.MaxInt32<<9, 0): latest,
	} {
		got, err := fsm.DecodeOpening(fsm.EncodeOpening(fsm.Opening{Wall: wall, Settings: fsm.Settings{MaxKeys: 5}}))
		settings := fsm.DefaultSettings()
		settings.MaxKeys = 5
		if err != nil || !got.Wall.Equal(want) || got.Settings != settings {
			t.Errorf("DecodeOpening(wall %v) = %v, %v; want a clamped time and default settings", wall, got, err)
		}
	}
}

func TestEntryWithUnknownFieldIsRejected(t *testing.T) {
	good := batch(testStamp, renew("k", "x", 1, time.Second))
	changed := func(at int, to byte) []byte {
		b := bytes.Clone(good)
		b[at] = to
		return b
	}
	op := bytes.Index(good, fsm.EncodeMutation(renew("k", "x", 1, time.Second)))
	for name, data := range map[string][]byte{
		"version":   changed(0, fsm.EntryVersion+1),
		"kind":      changed(1, kindUnknown),
		"setting":   {v3, kindSettings, 1, 99, 0},       // one change, of setting number 99
		"operation": changed(op, byte(lease.OpRestore)), // valid only in histories
	} {
		_, err := fsm.Reencode(data)
		var unknown *fsm.UnknownEntryError
		if !errors.As(err, &unknown) || unknown.Field != name {
			t.Errorf("Reencode(unknown %s) = %v, want an UnknownEntryError for that field", name, err)
		}
	}
}

func TestCorruptEntriesAreRejected(t *testing.T) {
	good := batch(testStamp, acquire("key", "x", "r", time.Second))
	// After its version and kind, a batch has four uvarints: the clock reading, the term, the wall time and the number
	// of mutations.
	batchOf := func(parts ...[]byte) []byte { return append([]byte{v3, kindBatch}, bytes.Join(parts, nil)...) }
	maxInt64 := []byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f}
	oneMutation := []byte{0, 0, 0, 1}
	// An acquire of "k" by "x", without a TTL or a request ID. Its attributes follow: their number, and then each name
	// and value. Every string is preceded by its length.
	acquireK := []byte{byte(lease.OpAcquire), 1, 'k', 1, 'x', 0, 0}

	corrupt := map[string][]byte{
		"empty":          {},
		"low version":    append([]byte{fsm.MinEntryVersion - 1}, good[1:]...),
		"trailing":       append(bytes.Clone(good), 0),
		"too long":       batchOf(oneMutation, make([]byte, fsm.MaxEntryBytes+1)),
		"many mutations": {v3, kindBatch, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x0f},

		// Malformed uvarints. In the first, 0x80, 0 encodes the reading 0 in two bytes instead of one.
		"long number":       {v3, kindBatch, 0x80, 0, 0, 0, 0},
		"number of 65 bits": {v3, kindBatch, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2, 0, 0},
		"overlong number":   batchOf(bytes.Repeat([]byte{0xff}, 11)),

		// Times above their limit.
		"reading": batchOf(maxInt64, []byte{0, 0, 0}),
		"wall":    batchOf([]byte{0, 0}, maxInt64, []byte{0}),

		// After the wall time, the first setting is 0.
		"settings of 0": {v3, kindOpening, 0, 0, 1, 1, 1, 100, 3, 0},
		// Two changes: setting 1 to 5, and then setting 0 to 5.
		"unsorted settings": {v3, kindSettings, 2, 1, 5, 0, 5},

		"unsorted attributes": batchOf(oneMutation, acquireK, []byte{2, 1, 'b', 0, 1, 'a', 0}),
		"duplicate attribute": batchOf(oneMutation, acquireK, []byte{2, 1, 'a', 0, 1, 'a', 0}),
	}
	for n := range good {
		corrupt["cut at "+string(rune('a'+n))] = good[:n]
	}
	for name, data := range corrupt {
		_, err := fsm.Reencode(data)
		var bad *fsm.CorruptEntryError
		if !errors.As(err, &bad) || bad.Offset > len(data) {
			t.Errorf("Reencode(%s) = %v, want a CorruptEntryError", name, err)
		}
	}
}

func TestEncodePanicsOnInvalidEntry(t *testing.T) {
	for name, encode := range map[string]func(){
		"operation": func() { fsm.EncodeMutation(protocol.Mutation{Op: 99}) },
		"reading":   func() { batch(fsm.Stamp{Reading: -1}) },
		"length":    func() { fsm.EncodeBatch(testStamp, [][]byte{make([]byte, fsm.MaxEntryBytes+1)}) },
		"settings":  func() { fsm.EncodeOpening(fsm.Opening{Settings: fsm.Settings{HistoryGrants: 1 << 20}}) },
	} {
		t.Run(name, func(t *testing.T) {
			defer func() {
				if recover() == nil {
					t.Error("encoded an undecodable entry, want a panic")
				}
			}()
			encode()
		})
	}
}

// Releases of 8 bytes each fill the entry exactly, and the stamp has the highest values, for the longest header.
func TestEntryAtMaxSizeDecodes(t *testing.T) {
	body := fsm.EncodeMutation(release("key", "x", 1))
	bodies := make([][]byte, fsm.MaxEntryBytes/len(body))
	for i := range bodies {
		bodies[i] = body
	}
	if len(body)*len(bodies) != fsm.MaxEntryBytes {
		t.Fatalf("bodies of %d bytes do not fill an entry", len(body))
	}
	stamp := fsm.Stamp{Reading: math.MaxInt64 - lease.Instant(lease.MaxTTL), Term: math.MaxUint64, Wall: time.Unix(1<<40, 0)}
	_, err := fsm.Reencode(fsm.EncodeBatch(stamp, bodies))
	assert.NoError(t, err)
}

func FuzzEntry(f *testing.F) {
	for _, data := range entries() {
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		reencoded, err := fsm.Reencode(data)
		var unknown *fsm.UnknownEntryError
		var corrupt *fsm.CorruptEntryError
		switch {
		case err == nil && !bytes.Equal(reencoded, data):
			t.Errorf("Reencode(%x) = %x, want the input", data, reencoded)
		case err != nil && !errors.As(err, &unknown) && !errors.As(err, &corrupt):
			t.Errorf("Reencode() returned an untyped error: %v", err)
		}
	})
}
