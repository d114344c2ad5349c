package fsm_test

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// These tests cover the stored form of a key's record. m.do applies mutations as one log entry at the time m.since.
// golden compares bytes with a file in testdata. fsm.ReencodeRecord decodes a record and encodes it again, so its error
// is the decoder's. A record's "floor" is its ForgottenAtEpoch. record.go describes the format.

// populated returns a machine with a key whose history has every owner operation.
//
// That key, "k", ends up held by x at epoch 3, with epoch 1 forgotten. x also holds "j", at epoch 1.
func populated(t testing.TB) *machine {
	m := openMachine(t, fsm.Settings{})
	full := acquire("k", "x", "r1", time.Second)
	full.Attributes = map[string]string{"version": "2", "addr": "h:1"}
	m.do(full, forget("k", "x", 1), renew("k", "x", 1, 2*time.Second))
	m.since = time.Minute
	m.do(acquire("k", "y", "", time.Second), acquire("j", "x", "r2", time.Hour), release("k", "y", 2))
	full.RequestID = "r3"
	m.do(full)
	m.since += time.Millisecond
	m.do(renew("k", "x", 3, time.Second), renew("j", "x", 1, 2*time.Hour))
	return m
}

// administered is like populated, but adds evictions and a retired key.
func administered(t testing.TB) *machine {
	m := populated(t)
	m.do(acquire("gone", "x", "", time.Second), release("gone", "x", 1), retire("gone", lease.RetireFree, "ops"),
		evict("j", 1, lease.EvictAtEnd, "ops"), acquire("new", "x", "", time.Second), evict("k", 3, lease.EvictNow, ""))
	m.since += time.Second
	m.do(acquire("k", "z", "r4", time.Second))
	return m
}

func TestRecordEncodingIsStable(t *testing.T) {
	m := populated(t)
	value, err := m.StoredValue("k")
	require.NoError(t, err)
	golden(t, "record", value)
	for name, key := range map[string]string{"record-evicted": "j", "record-with-eviction": "k"} {
		value, err := administered(t).StoredValue(key)
		require.NoError(t, err)
		golden(t, name, value)
	}
	reencoded, err := fsm.ReencodeRecord("k", string(value))
	if err != nil || !bytes.Equal(reencoded, value) {
		t.Errorf("ReencodeRecord() = %x, %v; want %x", reencoded, err, value)
	}
}

func TestCorruptRecordsAreRejected(t *testing.T) {
	m := populated(t)
	value, err := m.StoredValue("k")
	require.NoError(t, err)

	// withGrantCount returns a record with one grant in its history, which claims to have count grants.
	withGrantCount := func(count byte) []byte {
		return []byte{
			0, 0, 1, 2, 0, // expiry, session, state, epoch and floor
			1, 'x', 0, 0, 0, // the owner; no request ID, attributes or TTL
			count, 1, // the grants among one operation
			byte(lease.OpAcquire), 1, 0, 0, 0, // index, ordinal, time and wall time
			0, // no renewals
		}
	}
	_, err = fsm.ReencodeRecord("k", string(withGrantCount(1)))
	require.NoError(t, err)

	// The broken records have an extra byte, have a wrong count, or are truncated.
	broken := [][]byte{append(bytes.Clone(value), 0), withGrantCount(2)}
	for n := range value {
		broken = append(broken, value[:n])
	}

	for _, b := range broken {
		_, err := fsm.ReencodeRecord("k", string(b))
		if _, ok := errors.AsType[*fsm.CorruptStateError](err); !ok {
			t.Errorf("ReencodeRecord(%x) = %v, want a CorruptStateError", b, err)
		}
	}
}

// A record stores its renewals apart from its other operations. When both are merged, log positions must ascend and
// times must not descend. Each case gives the log index and the time of one renewal.
func TestRecordRejectsMisorderedRenewals(t *testing.T) {
	for name, c := range map[string]struct {
		index, at byte
		corrupt   bool
	}{
		"between":                   {index: 3, at: 15},
		"last":                      {index: 5, at: 20},
		"position of the grant":     {index: 2, at: 10, corrupt: true},
		"position of the forget":    {index: 4, at: 20, corrupt: true},
		"earlier than the previous": {index: 5, at: 19, corrupt: true},
		"later than the next":       {index: 3, at: 21, corrupt: true},
	} {
		// An acquire at index 2 and time 10, a forget at index 4 and time 20, and the renewal.
		value := []byte{
			99, 0, 1, 1, 1, // expiry, session, state, epoch and floor
			1, 'x', 0, 0, 0, // the owner; no request ID, attributes or TTL
			1, 2, // one grant among two operations
			byte(lease.OpAcquire), 2, 0, 10, 0, // index, ordinal, time and wall time
			byte(lease.OpForget), 2, 0, 10, 0, // the same, relative to the acquire
			1, c.index - 2, 0, c.at - 10, 0, 0, // one renewal, relative to the acquire, without a session
		}
		_, err := fsm.ReencodeRecord("k", string(value))
		if _, corrupt := errors.AsType[*fsm.CorruptStateError](err); corrupt != c.corrupt {
			t.Errorf("ReencodeRecord(%s) = %v, want corrupt = %v", name, err, c.corrupt)
		}
	}
}

func FuzzRecord(f *testing.F) {
	m := populated(f)
	for _, key := range []string{"k", "j"} {
		for _, m := range []*machine{m, administered(f)} {
			value, err := m.StoredValue(key)
			require.NoError(f, err)
			f.Add(value)
		}
	}

	f.Fuzz(func(t *testing.T, value []byte) {
		reencoded, err := fsm.ReencodeRecord("k", string(value))
		var corrupt *fsm.CorruptStateError
		switch {
		case err == nil && !bytes.Equal(reencoded, value):
			t.Errorf("ReencodeRecord(%x) = %x, want the input", value, reencoded)
		case err != nil && !errors.As(err, &corrupt):
			t.Errorf("ReencodeRecord() returned an untyped error: %v", err)
		}
	})
}

// fsm.WriteOver bypasses the lease rules, and tries to replace the record before by after. An omitted record means that
// the key has none. The final check before a write must reject what only a bug in the rules could produce.
func TestWriteEnforcesInvariants(t *testing.T) {
	before := lease.Record{Key: "k", Owner: "x", Epoch: 5, LeaseUntil: 100, ForgottenAtEpoch: 3}
	with := func(change func(*lease.Record)) lease.Record {
		after := before
		change(&after)
		return after
	}
	for name, c := range map[string]struct {
		before, after lease.Record
		op            lease.Op
		rejected      bool
	}{
		"nothing": {before: before, after: before, op: lease.OpRenew},
		"epoch + 1": {
			before: before,
			after: with(func(r *lease.Record) {
				r.Epoch++
				r.Owner = "y"
			}),
			op: lease.OpAcquire,
		},
		"epoch + 2": {
			before:   before,
			after:    with(func(r *lease.Record) { r.Epoch += 2 }),
			op:       lease.OpAcquire,
			rejected: true,
		},
		"epoch - 1": {
			before:   before,
			after:    with(func(r *lease.Record) { r.Epoch-- }),
			op:       lease.OpAcquire,
			rejected: true,
		},
		"first epoch":   {after: lease.Record{Key: "k", Owner: "x", Epoch: 1}, op: lease.OpAcquire},
		"first epoch 0": {after: lease.Record{Key: "k", Owner: "x"}, op: lease.OpAcquire, rejected: true},
		"first epoch 2": {
			after:    lease.Record{Key: "k", Owner: "x", Epoch: 2},
			op:       lease.OpAcquire,
			rejected: true,
		},
		"floor increases": {
			before: before,
			after:  with(func(r *lease.Record) { r.ForgottenAtEpoch = 5 }),
			op:     lease.OpForget,
		},
		"floor decreases": {
			before:   before,
			after:    with(func(r *lease.Record) { r.ForgottenAtEpoch-- }),
			op:       lease.OpForget,
			rejected: true,
		},
		"floor above epoch": {
			before:   before,
			after:    with(func(r *lease.Record) { r.ForgottenAtEpoch = 6 }),
			op:       lease.OpForget,
			rejected: true,
		},
		"removal": {before: before, op: lease.OpRelease, rejected: true},
		"another key": {
			before:   before,
			after:    with(func(r *lease.Record) { r.Key = "j" }),
			op:       lease.OpRenew,
			rejected: true,
		},
		"owner within epoch": {
			before:   before,
			after:    with(func(r *lease.Record) { r.Owner = "y" }),
			op:       lease.OpRenew,
			rejected: true,
		},
		"release shortens": {
			before: before,
			after:  with(func(r *lease.Record) { r.LeaseUntil-- }),
			op:     lease.OpRelease,
		},
		"renew shortens": {
			before:   before,
			after:    with(func(r *lease.Record) { r.LeaseUntil-- }),
			op:       lease.OpRenew,
			rejected: true,
		},
		"acquire shortens": {
			before: before,
			after: with(func(r *lease.Record) {
				r.Epoch++
				r.LeaseUntil--
			}),
			op:       lease.OpAcquire,
			rejected: true,
		},
	} {
		err := fsm.WriteOver(c.before, c.after, c.op)
		var broken *fsm.InvariantError
		if errors.As(err, &broken) != c.rejected {
			t.Errorf("WriteOver(%s) = %v, want rejected: %v", name, err, c.rejected)
		}
	}
}
