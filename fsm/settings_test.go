package fsm_test

import (
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// Every field of Settings must be covered by Differences, which compares the settings of two nodes, and by Validate.
// This test fails if a new setting is missing from either.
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
		field := reflect.TypeFor[fsm.Settings]().Field(i).Name
		lowered := withSetting(own, field, reflect.ValueOf(own).Field(i).Uint()-1)
		differences := own.Differences(lowered)
		require.Len(t, differences, 1, field)
		d := differences[0]
		assert.Equal(t, d.Own-1, d.Others, field)
		assert.NotContains(t, names, d.Name, "%s needs a name of its own", field)
		names[d.Name] = true

		assert.NoError(t, lowered.Validate(), field)
		if field != "RetireAfter" { // the only setting that may be 0
			assert.Error(t, withSetting(own, field, 0).Validate(), "%s = 0", field)
		}
	}
}

// withSetting returns a copy of s in which the named field has value.
func withSetting(s fsm.Settings, field string, value uint64) fsm.Settings {
	reflect.ValueOf(&s).Elem().FieldByName(field).SetUint(value)
	return s
}

// Three keys have four grants each. The limits then drop below what the state already contains.
func TestSettingsChange(t *testing.T) {
	m := openMachine(t, fsm.Settings{MaxKeys: 3, HistoryGrants: 4})
	for _, key := range []string{"a", "b", "c"} {
		for epoch := uint64(1); epoch <= 4; epoch++ {
			m.mustApply(acquire(key, "o", "", time.Hour))
			m.mustApply(release(key, "o", epoch))
		}
	}
	change := func(changes map[string]uint64) any { return m.log(fsm.EncodeChanges(changes)) }
	got := change(map[string]uint64{"max-keys": 2, "history-grants": 1, "history-operations": 1, "max-ttl-ms": 60_000})
	want := fsm.Settings{
		MaxKeys: 2, HistoryGrants: 1, HistoryOperations: 1, MaxTTL: 60_000, // changed
		MaxSessions: 100_000, HistoryRenewals: 8, EntryVersion: fsm.MinEntryVersion, // defaults
	}
	require.Equal(t, want, got)

	// Lower limits remove nothing.
	assert.EqualValues(t, 3, m.Keys())
	assert.Len(t, m.history("a", 10), 8, "four acquires and four releases")

	// They do reject a new key, and a TTL above a minute.
	var exhausted *lease.ExhaustedError
	require.ErrorAs(t, m.do(acquire("d", "o", "", time.Minute))[0].Err, &exhausted)
	assert.EqualValues(t, 2, exhausted.Limit)
	var invalid *lease.InvalidError
	require.ErrorAs(t, m.do(acquire("a", "o", "", time.Minute+time.Millisecond))[0].Err, &invalid)
	assert.Equal(t, "ttl_ms", invalid.Field)

	// The next grant of a key trims its history.
	m.mustApply(acquire("a", "o", "", time.Minute))
	history := m.history("a", 10)
	require.Len(t, history, 1)
	assert.EqualValues(t, 5, history[0].Epoch)

	// A snapshot can be restored even if the state exceeds its limits.
	restored := m.restored()
	assert.Equal(t, m.lastSettings(), restored.lastSettings())
	assert.Equal(t, m.snapshot(), restored.snapshot())

	// A value just outside its range changes nothing.
	for _, bad := range []map[string]uint64{
		{"max-keys": 0},
		{"max-ttl-ms": 99}, // below lease.MinTTL
		{"history-grants": fsm.MaxHistoryPerKey + 1},
		{"retire-after-ms": 59_999}, // below max-ttl-ms
	} {
		err, _ := change(bad).(error)
		assert.Equal(t, lease.CodeInvalid, lease.CodeOf(err), "change(%v) = %v", bad, err)
		assert.Equal(t, want, m.lastSettings(), "after change(%v)", bad)
	}
	assert.Empty(t, m.failures)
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
	rejected := func(mutation protocol.Mutation, want lease.Code) {
		t.Helper()
		if err := m.do(mutation)[0].Err; lease.CodeOf(err) != want {
			t.Errorf("%+v: got %v, want %s", mutation, err, want)
		}
	}

	// A lease that was shorter than the new limit cannot grow beyond it.
	rejected(renew("short", "o", 1, time.Hour), lease.CodeInvalid)
	m.mustApply(renew("short", "o", 1, time.Minute))

	// k keeps its TTL of an hour, through a forget, snapshots, and renewals that displace each other from the history.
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

	// The exemption ends with the lease.
	m.mustApply(release("k", "o", 1))
	rejected(first, lease.CodeLost)
	rejected(renew("k", "o", 1, time.Hour), lease.CodeLost)
	rejected(acquire("k", "o", "second", time.Hour), lease.CodeInvalid)
	m.mustApply(acquire("k", "o", "third", time.Minute))
	rejected(renew("k", "o", 2, time.Hour), lease.CodeInvalid)
}
