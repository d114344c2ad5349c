package fsm_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/fsm"
)

// The clock does not advance, so neither renewal extends the lease.
func TestHistoryIncludesEveryRenewal(t *testing.T) {
	want := []string{"acquire 1", "renew 1", "renew 1", "release 1"}
	m := openMachine(t, fsm.Settings{})
	end := m.mustApply(acquire("k", "x", "", time.Minute)).Record.LeaseUntil
	for _, ttl := range []time.Duration{time.Minute, time.Second} {
		if a := m.mustApply(renew("k", "x", 1, ttl)); a.Changed || a.Record.LeaseUntil != end || a.Remaining != ttl {
			t.Errorf("renew(TTL: %v) = %+v, want an unchanged expiry", ttl, a)
		}
	}
	m.mustApply(release("k", "x", 1))
	for _, key := range []string{"k", ""} {
		if got := m.operations(key); !slices.Equal(got, want) {
			t.Errorf("history of %q: %q, want %q", key, got, want)
		}
	}
}

// operations returns the operations and epochs in the history of key, or of all keys.
func (m *machine) operations(key string) []string {
	m.t.Helper()
	var operations []string
	for _, e := range m.history(key, 2) {
		operations = append(operations, fmt.Sprintf("%v %d", e.Op, e.Epoch))
	}
	return operations
}
