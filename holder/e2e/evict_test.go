package e2e_test

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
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
