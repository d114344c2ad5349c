package raftnet_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// metric returns m's metric of that name whose first label has the value label. If label is
// empty, the metric has no labels.
func (m *member) metric(t *testing.T, name, label string) *dto.Metric {
	t.Helper()
	families, err := m.registry.Gather()
	require.NoError(t, err)
	for _, family := range families {
		for _, metric := range family.GetMetric() {
			if family.GetName() == name && (label == "" || metric.GetLabel()[0].GetValue() == label) {
				return metric
			}
		}
	}
	t.Fatalf("there is no metric %s of %q", name, label)
	return nil
}

func (m *member) entries(t *testing.T, outcome string) int {
	t.Helper()
	return int(m.metric(t, "leasenode_entries_total", outcome).GetCounter().GetValue())
}

// An entry that a deposed leader could not commit does not count as a commit.
func TestEntriesAreCountedByOutcome(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, _ []*member) {
		applied := l.entries(t, "applied")
		assert.NotZero(t, applied)
		assert.Zero(t, l.entries(t, "unknown"))
		assert.Zero(t, l.entries(t, "not_done"))

		c.isolate(l)
		if _, err := l.do(acquire("k", "o", time.Minute)); !errors.Is(err, lease.ErrOutcomeUnknown) {
			t.Errorf("acquire on an isolated leader = %v, want ErrOutcomeUnknown", err)
		}
		synctest.Wait()
		if got := l.entries(t, "applied"); got != applied {
			t.Errorf("%d entries count as applied by the isolated leader, want 0", got-applied)
		}
		if got := l.entries(t, "unknown"); got == 0 {
			t.Error("unknown entries = 0, want at least 1")
		}
		for _, name := range []string{"leasenode_commit_seconds", "leasenode_batch_size"} {
			if got := l.metric(t, name, "").GetHistogram().GetSampleCount(); got != uint64(applied) {
				t.Errorf("%s has %d samples, want %d (one per applied entry)", name, got, applied)
			}
		}
	})
}

// A grant to a call that had ended is released, and does not count as a handoff.
func TestHandoffMetricExcludesUndeliveredGrants(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, _ *cluster, l *member) {
		a := l.poll("a", longPoll, noPriorWait)
		b := l.poll("b", longPoll, noPriorWait)

		// The release grants the key to a, which gives up before that grant is committed.
		resume := l.log.hang()
		released := make(chan error, 1)
		go func() {
			_, err := l.do(release("holder", 1))
			released <- err
		}()
		synctest.Wait()
		a.cancel()
		<-a.result
		resume()
		require.NoError(t, <-released)
		b.granted(t, "b", 3) // a had epoch 2
		if got := l.metric(t, "leasenode_handoffs_total", "release").GetCounter().GetValue(); got != 1 {
			t.Errorf("leasenode_handoffs_total = %v, want 1", got)
		}
		if got := l.metric(t, "leasenode_waiters", "").GetGauge().GetValue(); got != 0 {
			t.Errorf("leasenode_waiters = %v, want 0", got)
		}
	})
}

// Each part of a node's memory has a metric in bytes.
func TestMemoryIsMeasuredInBytes(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, _ *cluster, l *member, _ []*member) {
		const attributeBytes = 4000
		gauge := func(name string) float64 { return l.metric(t, name, "").GetGauge().GetValue() }
		large := func(key string) protocol.Mutation {
			m := acquire(key, "o", time.Hour)
			m.Attributes = map[string]string{"a": strings.Repeat("x", attributeBytes)}
			return m
		}
		const keys = 30
		for i := range keys {
			l.mustDo(t, large(fmt.Sprint("k", i)))
		}
		synctest.Wait()
		for name, atLeast := range map[string]float64{
			"leasenode_log_cache_bytes": keys * attributeBytes,
			"leasenode_event_bytes":     keys * attributeBytes,
			"leasenode_state_bytes":     1,
		} {
			got := gauge(name)
			assert.GreaterOrEqual(t, got, atLeast, name)
			assert.LessOrEqual(t, got, float64(1<<20), name)
		}
		if got := gauge("leasenode_proposal_queue_bytes"); got != 0 {
			t.Errorf("idle proposal queue has %.0f bytes, want 0", got)
		}

		// While the log hangs, at least one of five acquires stays in the queue.
		resume := l.log.hang()
		var acquires sync.WaitGroup
		for i := range 5 {
			acquires.Go(func() { _, _ = l.do(large(fmt.Sprint("later", i))) })
			synctest.Wait()
		}
		if got := gauge("leasenode_proposal_queue_bytes"); got < 4000 || got > 5*5000 {
			t.Errorf("proposal queue has %.0f bytes while the log hangs, want 4000 to 25000", got)
		}
		resume()
		acquires.Wait()
	})
}
