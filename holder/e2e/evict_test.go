package e2e_test

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// An evicted owner is fenced at its next renewal. The next owner is granted the key as soon as it
// is released, and no earlier.
func TestEvictedOwnerStopsFirst(t *testing.T) {
	c := startCluster(t)
	owner := c.holder(c.client, holder.Config{Owner: "owner", TTL: time.Minute})
	next := c.holder(c.client, holder.Config{Owner: "next", TTL: time.Minute})
	l, err := owner.Acquire(c.timeoutContext(), "k")
	require.NoError(t, err)
	granted := make(chan error, 1)
	go func() {
		_, err := next.Await(c.timeoutContext(), "k")
		if l.Held() {
			err = errors.Join(err, errors.New("the evicted owner still holds"))
		}
		granted <- err
	}()
	evicted, err := c.client.Evict(c.timeoutContext(), lease.EvictRequest{Key: "k", Epoch: l.Epoch(), Mode: lease.EvictAtEnd})
	require.NoError(t, err)
	if err := l.Renew(c.timeoutContext()); lease.CodeOf(err) != lease.CodeLost {
		t.Errorf("Renew = %v, want LEASE_LOST", err)
	}
	fenced, ok := errors.AsType[*lease.FencedError](l.Check())
	if !ok || fenced.Reason != lease.ReasonLost || fenced.Cause != lease.CauseEvicted {
		t.Errorf("Check = %v, want a lease lost by eviction", l.Check())
	}
	if l.Ended() {
		t.Error("Ended() = true before the release")
	}
	assert.NoError(t, l.Release(c.timeoutContext()))
	assert.NoError(t, <-granted)
	page, err := c.client.History(c.timeoutContext(), lease.HistoryRequest{Key: "k"})
	if last := page.Entries[len(page.Entries)-1]; err != nil || last.Epoch != 2 || last.At >= evicted.Record.LeaseUntil {
		t.Errorf("last History entry = %+v, %v, want epoch 2 granted before the evicted lease would expire", last, err)
	}
}

func TestEvictionSparesTheOtherKeysOfASession(t *testing.T) {
	c := startCluster(t)
	// The large margin makes the rounds frequent.
	h := c.holder(c.client, holder.Config{Owner: "owner", TTL: time.Minute, Margin: 55 * time.Second})
	evicted, err := h.Await(c.timeoutContext(), "evicted")
	require.NoError(t, err)
	other, err := h.Await(c.timeoutContext(), "other")
	require.NoError(t, err)
	attached := func(l *holder.Lease) bool {
		result, err := c.client.Get(c.timeoutContext(), lease.GetRequest{Key: l.Key()})
		return err == nil && result.Record.Session != 0
	}
	polltest.Eventually(t, time.Minute, "both leases are attached", func() bool { return attached(evicted) && attached(other) })
	_, err = c.client.Evict(c.timeoutContext(), lease.EvictRequest{Key: evicted.Key(), Epoch: evicted.Epoch(), Mode: lease.EvictAtEnd})
	require.NoError(t, err)
	polltest.Eventually(t, time.Minute, "the holder reports the eviction", func() bool {
		fenced, ok := errors.AsType[*lease.FencedError](evicted.Check())
		return ok && fenced.Cause == lease.CauseEvicted
	})
	require.NoError(t, other.AwaitHeld(c.timeoutContext()))
	assert.True(t, attached(other), "the other lease is attached")
}
