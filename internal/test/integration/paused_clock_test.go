package integration_test

import (
	"errors"
	"fmt"
	"regexp"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// stillCluster returns three real nodes whose clock only the test moves.
func stillCluster(t *testing.T) *cluster {
	t.Helper()
	c := newCluster(t, 3)
	c.stopClock()
	c.startAll()
	return c
}

// TestCallsOfAHolderAreInTheHistory has a holder renew while the clock stands still, so that no renewal
// moves the end of the lease.
func TestCallsOfAHolderAreInTheHistory(t *testing.T) {
	t.Parallel()
	c := stillCluster(t)
	store, clock := c.dial(), leasetest.NewManualClock(time.Time{})
	for renewals := 2; renewals <= 3; renewals++ {
		key := fmt.Sprint("renewed ", renewals)
		h, err := holder.New(store, holder.Config{Owner: "o", TTL: 10 * time.Second, Clock: clock})
		if err != nil {
			t.Fatal(err)
		}
		l, err := h.Acquire(c.within(time.Minute), key)
		if err != nil {
			t.Fatal(err)
		}
		for range renewals {
			if err := l.Renew(c.within(time.Minute)); err != nil {
				t.Error(err)
			}
		}
		if err := l.Release(c.within(time.Minute)); err != nil {
			t.Error(err)
		}
		if err := l.Renew(c.within(time.Minute)); !errors.As(err, new(*lease.FencedError)) {
			t.Errorf("a renewal after the release: %v", err)
		}
		h.Close()
		page, err := store.History(c.within(time.Minute), lease.HistoryRequest{Key: key})
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for _, e := range page.Entries {
			got += " " + e.Op.String()
		}
		// A renewal whose answer was late is tried again, and then there twice.
		if !regexp.MustCompile(fmt.Sprintf("^ acquire( renew){%d,} release$", renewals)).MatchString(got) {
			t.Errorf("history%s, want an acquire, %d renewals and a release", got, renewals)
		}
	}
}
