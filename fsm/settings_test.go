package fsm_test

import (
	"bytes"
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// Bootstrap compares every setting, and every setting has limits. This test fails if a new setting
// lacks either.
func TestSettingsAreComparedAndValidated(t *testing.T) {
	own := fsm.DefaultSettings()
	if d := own.Differences(own); d != nil {
		t.Errorf("equal settings differ: %v", d)
	}
	names := map[string]bool{}
	// The loop lowers each setting by 1, which must leave it valid. The defaults of these two are at their
	// minimum.
	own.RetireAfter = own.MaxTTL + 1
	own.EntryVersion++
	for i := range reflect.TypeFor[fsm.Settings]().NumField() {
		field := reflect.TypeFor[fsm.Settings]().Field(i)
		others, none := own, own
		value := reflect.ValueOf(&others).Elem().Field(i)
		value.SetUint(value.Uint() - 1)
		reflect.ValueOf(&none).Elem().Field(i).SetUint(0)
		d := own.Differences(others)
		if len(d) != 1 || d[0].Own != d[0].Others+1 || names[d[0].Name] {
			t.Errorf("%s: Differences() = %v, want one with a unique name", field.Name, d)
			continue
		}
		names[d[0].Name] = true
		if others.Validate() != nil || (none.Validate() == nil && field.Name != "RetireAfter") {
			t.Errorf("%s: Validate() = %v, and %v for zero; want nil and an error", field.Name, others.Validate(), none.Validate())
		}
	}
}

func TestSettingsChange(t *testing.T) {
	m := openMachine(t, fsm.Settings{MaxKeys: 3, HistoryGrants: 4})
	for _, key := range []string{"a", "b", "c"} {
		for epoch := uint64(1); epoch <= 4; epoch++ {
			m.mustApply(acquire(key, "o", "", time.Hour))
			m.mustApply(release(key, "o", epoch))
		}
	}
	change := func(changes map[string]uint64) any { return m.log(fsm.EncodeChanges(changes)) }
	got, ok := change(map[string]uint64{"max-keys": 2, "history-grants": 1, "history-operations": 1, "max-ttl-ms": 60_000}).(fsm.Settings)
	if want := (fsm.Settings{MaxKeys: 2, MaxSessions: 100_000, HistoryGrants: 1, HistoryRenewals: 8, HistoryOperations: 1, MaxTTL: 60_000, EntryVersion: fsm.MinEntryVersion}); !ok || got != want {
		t.Fatalf("settings = %+v, want the changes applied", got)
	}
	// Lower limits prevent growth, but remove nothing.
	if m.Keys() != 3 || len(m.history("a", 10)) != 8 {
		t.Errorf("got %d keys and %d history entries, want 3 and 8", m.Keys(), len(m.history("a", 10)))
	}
	if exhausted, ok := errors.AsType[*lease.ExhaustedError](m.do(acquire("d", "o", "", time.Minute))[0].Err); !ok || exhausted.Limit != 2 {
		t.Errorf("acquire of a new key = %v, want an ExhaustedError with limit 2", exhausted)
	}
	if invalid, ok := errors.AsType[*lease.InvalidError](m.do(acquire("a", "o", "", time.Minute+time.Millisecond))[0].Err); !ok || invalid.Field != "ttl_ms" {
		t.Errorf("acquire above the TTL limit = %v, want an InvalidError for ttl_ms", invalid)
	}
	m.mustApply(acquire("a", "o", "", time.Minute))
	if history := m.history("a", 10); len(history) != 1 || history[0].Epoch != 5 {
		t.Errorf("history = %v, want only epoch 5", history)
	}
	// A snapshot can be restored even if the state exceeds its limits.
	if other := m.restored(); other.lastSettings() != m.lastSettings() || !bytes.Equal(other.snapshot(), m.snapshot()) {
		t.Error("state changed in a snapshot round trip")
	}
	for _, bad := range []map[string]uint64{{"max-keys": 0}, {"max-ttl-ms": 99}, {"history-grants": fsm.MaxHistoryPerKey + 1}, {"retire-after-ms": 59_999}} {
		if err, _ := change(bad).(error); lease.CodeOf(err) != lease.CodeInvalid || m.lastSettings() != got {
			t.Errorf("change(%v) = %v, want INVALID and unchanged settings", bad, err)
		}
	}
	if len(m.failures) > 0 {
		t.Error(m.failures)
	}
}

func (m *machine) lastSettings() fsm.Settings {
	s, _ := m.Settings()
	return s
}

// Lowering the global history limit must not make a single entry slow.
func TestGlobalHistoryIsTrimmedIncrementally(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	const before = 2500
	for range before {
		m.do(acquire("k", "o", "", lease.MinTTL))
		m.since += time.Second
	}
	m.log(fsm.EncodeChanges(map[string]uint64{"history-operations": 1}))
	// Each entry adds one operation, and removes at most 1,000.
	for i, want := range []int{before + 1 - 1000, before + 2 - 2000, 1} {
		m.do(acquire("k", "o", "", lease.MinTTL))
		m.since += time.Second
		if got := int(m.Operations()); got != want {
			t.Errorf("after %d entries: Operations() = %d, want %d", i+1, got, want)
		}
	}
}

// The limit on TTLs drops to a minute while k is held for an hour. That lease can still be renewed for an hour,
// even across snapshots, but not for more. All other leases, including the next one of k, obey the new limit.
func TestHeldLeaseKeepsItsTTLUnderALowerLimit(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	first := acquire("k", "o", "first", time.Hour)
	m.mustApply(first)
	m.mustApply(acquire("short", "o", "", time.Second))
	m.log(fsm.EncodeChanges(map[string]uint64{"max-ttl-ms": 60_000, "history-grants": 1, "history-renewals": 1}))
	rejected := func(mutation lease.Mutation, want lease.Code) {
		t.Helper()
		if err := m.do(mutation)[0].Err; lease.CodeOf(err) != want {
			t.Errorf("%+v: got %v, want %s", mutation, err, want)
		}
	}
	rejected(renew("short", "o", 1, time.Hour), lease.CodeInvalid)
	m.mustApply(renew("short", "o", 1, time.Minute))

	m.since += time.Minute
	m.mustApply(forget("k", "o", 1))
	for range 3 {
		m = m.restored()
		m.since += 40*time.Minute + time.Nanosecond
		rejected(renew("k", "o", 1, time.Hour+time.Millisecond), lease.CodeInvalid)
		if got := m.mustApply(renew("k", "o", 1, time.Hour)); got.Remaining != time.Hour {
			t.Errorf("renew = %+v, want 1h remaining", got)
		}
		if got := m.mustApply(first); got.Changed || got.Record.Epoch != 1 {
			t.Errorf("retried acquire = %+v, want the original grant", got)
		}
	}

	m.mustApply(release("k", "o", 1))
	rejected(first, lease.CodeLost)
	rejected(renew("k", "o", 1, time.Hour), lease.CodeLost)
	rejected(acquire("k", "o", "second", time.Hour), lease.CodeInvalid)
	m.mustApply(acquire("k", "o", "third", time.Minute))
	rejected(renew("k", "o", 2, time.Hour), lease.CodeInvalid)
}
