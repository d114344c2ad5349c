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

// Every setting is compared during a bootstrap, and has bounds. This test fails if a new one is
// left out.
func TestEverySettingIsComparedAndBounded(t *testing.T) {
	own := fsm.DefaultSettings()
	if d := own.Differences(own); d != nil {
		t.Errorf("equal settings differ: %v", d)
	}
	names := map[string]bool{}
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
			t.Errorf("%s: %v", field.Name, d)
			continue
		}
		names[d[0].Name] = true
		if others.Validate() != nil || none.Validate() == nil && field.Name != "RetireAfter" {
			t.Errorf("%s: %v, %v", field.Name, others.Validate(), none.Validate())
		}
	}
}

func TestSettingsChange(t *testing.T) {
	m := openMachine(t, fsm.Settings{MaxKeys: 3, HistoryGrants: 4})
	for _, key := range []string{"a", "b", "c"} {
		for epoch := uint64(1); epoch <= 4; epoch++ {
			m.must(acquire(key, "o", "", time.Hour))
			m.must(release(key, "o", epoch))
		}
	}
	change := func(changes map[string]uint64) any { return m.log(fsm.EncodeChanges(changes)) }
	got, ok := change(map[string]uint64{"max-keys": 2, "history-grants": 1, "history-operations": 1, "max-ttl-ms": 60_000}).(fsm.Settings)
	if want := (fsm.Settings{MaxKeys: 2, HistoryGrants: 1, HistoryRenewals: 8, HistoryOperations: 1, MaxTTL: 60_000, EntryVersion: fsm.MinEntryVersion}); !ok || got != want {
		t.Fatalf("%+v", got)
	}
	// What there is stays; it only does not grow.
	if m.Keys() != 3 || len(m.history("a", 10)) != 8 {
		t.Errorf("%d keys, %d entries", m.Keys(), len(m.history("a", 10)))
	}
	if exhausted, ok := errors.AsType[*lease.ExhaustedError](m.do(acquire("d", "o", "", time.Minute))[0].Err); !ok || exhausted.Limit != 2 {
		t.Errorf("a new key: %v", exhausted)
	}
	if invalid, ok := errors.AsType[*lease.InvalidError](m.do(acquire("a", "o", "", time.Minute+time.Millisecond))[0].Err); !ok || invalid.Field != "ttl_ms" {
		t.Errorf("a longer ttl: %v", invalid)
	}
	m.must(acquire("a", "o", "", time.Minute))
	if history := m.history("a", 10); len(history) != 1 || history[0].Epoch != 5 {
		t.Errorf("%v", history)
	}
	// A snapshot of a state with more than its bounds allow is restored.
	if other := m.restored(); other.lastSettings() != m.lastSettings() || !bytes.Equal(other.snapshot(), m.snapshot()) {
		t.Error("it is restored as something else")
	}
	for _, bad := range []map[string]uint64{{"max-keys": 0}, {"max-ttl-ms": 99}, {"history-grants": fsm.MaxHistoryPerKey + 1}, {"retire-after-ms": 59_999}} {
		if err, _ := change(bad).(error); lease.CodeOf(err) != lease.CodeInvalid || m.lastSettings() != got {
			t.Errorf("%v: %v", bad, err)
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

// A much lower bound on the operations of all keys is reached in steps: one entry must not
// take long.
func TestOperationsAreTrimmedInSteps(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	const before = 2500
	for range before {
		m.do(acquire("k", "o", "", lease.MinTTL))
		m.since += time.Second
	}
	m.log(fsm.EncodeChanges(map[string]uint64{"history-operations": 1}))
	for i, want := range []int{before + 1 - 1000, before + 2 - 2000, 1} {
		m.do(acquire("k", "o", "", lease.MinTTL))
		m.since += time.Second
		if got := int(m.Operations()); got != want {
			t.Errorf("after %d entries there are %d", i+1, got)
		}
	}
}

func TestHeldLeaseKeepsItsTTLUnderALowerLimit(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	first := acquire("k", "o", "first", time.Hour)
	m.must(first)
	m.must(acquire("short", "o", "", time.Second))
	m.log(fsm.EncodeChanges(map[string]uint64{"max-ttl-ms": 60_000, "history-grants": 1, "history-renewals": 1}))
	rejected := func(mutation lease.Mutation, want lease.Code) {
		t.Helper()
		if err := m.do(mutation)[0].Err; lease.CodeOf(err) != want {
			t.Errorf("%+v: got %v, want %s", mutation, err, want)
		}
	}
	rejected(renew("short", "o", 1, time.Hour), lease.CodeInvalid)
	m.must(renew("short", "o", 1, time.Minute))

	m.since += time.Minute
	m.must(forget("k", "o", 1))
	for range 3 {
		m = m.restored()
		m.since += 40*time.Minute + time.Nanosecond
		rejected(renew("k", "o", 1, time.Hour+time.Millisecond), lease.CodeInvalid)
		if got := m.must(renew("k", "o", 1, time.Hour)); got.Remaining != time.Hour {
			t.Errorf("renewal: %+v", got)
		}
		if got := m.must(first); got.Changed || got.Record.Epoch != 1 {
			t.Errorf("retried acquire: %+v", got)
		}
	}

	m.must(release("k", "o", 1))
	rejected(first, lease.CodeLost)
	rejected(renew("k", "o", 1, time.Hour), lease.CodeLost)
	rejected(acquire("k", "o", "second", time.Hour), lease.CodeInvalid)
	m.must(acquire("k", "o", "third", time.Minute))
	rejected(renew("k", "o", 2, time.Hour), lease.CodeInvalid)
}
