package integration_test

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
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

// TestBrokenStoresFailOnRealNodes has each of three lies told on the way between clients and nodes that
// keep the contract. Package leasetest does so for all broken stores, in memory.
func TestBrokenStoresFailOnRealNodes(t *testing.T) {
	t.Parallel()
	c := stillCluster(t)
	subject := leasetest.Subject{Store: c.relayed(relay{}), Retries: true, Advance: c.advance}
	for name, lie := range map[string]struct {
		relay relay
		red   []string
	}{
		"evicts the holder":     {relay{acquire: evictHolder}, []string{"an unexpired lease excludes everyone else", "an unexpired lease excludes its own holder"}},
		"has one epoch for all": {relay{acquire: constantEpoch}, []string{"epochs start at 1, increase by one and never repeat", "all mutations by a superseded holder are rejected"}},
		"renews for anyone":     {relay{renew: renewForAnyone}, []string{"a renewal with the wrong owner or epoch is rejected", "all mutations by a superseded holder are rejected"}},
	} {
		broken, found := subject, 0
		broken.Store = c.relayed(lie.relay)
		for _, check := range leasetest.Checks() {
			if !slices.Contains(lie.red, check.Name) {
				continue
			}
			found++
			if err := check.Run(c.within(time.Minute), subject); err != nil {
				t.Errorf("the truth: %s: %v", check.Name, err)
			}
			if check.Run(c.within(time.Minute), broken) == nil {
				t.Errorf("a store that %s passed %q", name, check.Name)
			}
		}
		if found != len(lie.red) {
			t.Errorf("%s: there are %d checks of %q", name, found, lie.red)
		}
	}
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
