package fsm_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

func acquireWithin(key string, q protocol.PrefixQuota) protocol.Mutation {
	m := acquire(key, "o", "", time.Second)
	m.Quota = &q
	return m
}

// Random acquires and retires are compared with a set of the existing keys. An acquire must be rejected exactly
// if it would add a key to a full prefix. The quotas differ between entries, as they do under leaders with
// different policies.
func TestKeyQuotaIsExact(t *testing.T) {
	mutation := rapid.Custom(func(t *rapid.T) protocol.Mutation {
		key := rapid.StringMatching("[ab]{2,3}").Draw(t, "key")
		if rapid.Bool().Draw(t, "retire") {
			return retire(key, lease.RetireFree, "")
		}
		prefixLength := rapid.IntRange(0, 2).Draw(t, "prefix")
		limit := rapid.Uint64Range(0, 4).Draw(t, "limit")
		return acquireWithin(key, protocol.PrefixQuota{Prefix: key[:prefixLength], Keys: limit})
	})
	outer := t
	rapid.Check(t, func(t *rapid.T) {
		m := newMachine(outer)
		keys := map[string]bool{}
		defer m.Close()
		m.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime}))
		for range 10 {
			m.since += 48 * time.Hour
			mutations := rapid.SliceOfN(mutation, 1, 8).Draw(t, "batch")
			for i, outcome := range m.do(mutations...) {
				key, quota := mutations[i].Key, mutations[i].Quota
				isAcquire := mutations[i].Op == lease.OpAcquire
				addsKey := isAcquire && !keys[key]
				wantExhausted := addsKey && prefixIsFull(keys, quota)
				require.Equal(t, wantExhausted, lease.CodeOf(outcome.Err) == lease.CodeExhausted,
					"mutation of %q with quota %v and keys %v = %v", key, quota, keys, outcome.Err)
				if outcome.Err == nil {
					keys[key] = isAcquire // a retire removes it
				}
			}
			for prefix, n := range m.QuotaKeys() {
				if n != keysUnder(keys, prefix) {
					t.Fatalf("QuotaKeys() = %d for %q, want the number of such keys in %v", n, prefix, keys)
				}
			}
			switch rapid.IntRange(0, 7).Draw(t, "event") {
			case 1:
				m.snapshot() // flushes the write buffer
			case 2:
				require.NoError(t, m.restore(m.snapshot()))
			}
		}
	})
}

// prefixIsFull reports whether quota allows no further key. A limit of 0 means no limit.
func prefixIsFull(keys map[string]bool, quota *protocol.PrefixQuota) bool {
	return quota.Keys > 0 && keysUnder(keys, quota.Prefix) >= int(quota.Keys)
}

func keysUnder(keys map[string]bool, prefix string) (n int) {
	for key, exists := range keys {
		if exists && strings.HasPrefix(key, prefix) {
			n++
		}
	}
	return n
}

// An acquire with 4 bytes of attributes succeeds, and the quota then drops to 3. Its retry must still get the
// grant, but a new request is rejected.
func TestLoweredQuotaDoesNotRejectRetry(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	a := acquireWithin("a/1", protocol.PrefixQuota{Prefix: "a/", Keys: 1, AttributeBytes: 4})
	a.RequestID, a.Attributes = "r", map[string]string{"ab": "cd"}
	m.mustApply(a)
	a.Quota.AttributeBytes--
	m.mustApply(a)
	a.RequestID = "next"
	m.since = time.Minute
	if err := m.do(a)[0].Err; lease.CodeOf(err) != lease.CodeExhausted {
		t.Errorf("acquire with attributes over quota = %v, want EXHAUSTED", err)
	}
}
