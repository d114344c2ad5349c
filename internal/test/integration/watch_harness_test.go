package integration_test

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file has the helpers of the watch tests. A watch can begin with a "listing", which is the current record of
// each key, and then delivers events. Its "position" is the log index up to which it has delivered everything.

// watched accumulates the updates of a watch.
type watched struct {
	events    []lease.Event
	records   map[string]lease.Record // of the latest listing
	synced    lease.Position          // where that listing was complete
	position  lease.Position          // the latest
	positions []lease.Position        // every position received
}

// watchTo reads a watch until its position reaches index.
func (c *cluster) watchTo(client *client.Client, req lease.WatchRequest, index uint64) (*watched, error) {
	w := &watched{position: req.After}
	for u, err := range client.Watch(c.within(time.Minute), req) {
		if err != nil {
			return w, err
		}
		w.take(u)
		if w.position.Index >= index {
			break
		}
	}
	return w, nil
}

func (w *watched) take(u lease.WatchUpdate) {
	if u.Reset {
		w.records = map[string]lease.Record{}
	}
	for _, r := range u.Records {
		w.records[r.Key] = r
	}
	if u.Synced {
		w.synced = u.Position
	}
	w.events = append(w.events, u.Events...)
	if u.Position != (lease.Position{}) {
		w.position = u.Position
		w.positions = append(w.positions, u.Position)
	}
}

func (c *cluster) mustWatchTo(client *client.Client, req lease.WatchRequest, index uint64) *watched {
	c.t.Helper()
	w, err := c.watchTo(client, req, index)
	require.NoError(c.t, err)
	return w
}

// currentPosition returns the position at which a new watch starts.
func (c *cluster) currentPosition(client *client.Client) lease.Position {
	c.t.Helper()
	return c.mustWatchTo(client, lease.WatchRequest{}, 0).position
}

// catchUp waits until every node has the events of all acknowledged calls.
func (c *cluster) catchUp() {
	c.t.Helper()
	for i := range c.Peers {
		c.currentPosition(c.dialOnly(i)) // a new watch waits for its node to catch up
	}
}

// runLifecycles applies each kind of mutation to each key, and leaves leases that expire soon.
func (c *cluster) runLifecycles(client *client.Client, prefix string, keys int) {
	c.t.Helper()
	ctx := c.within(time.Minute)
	check := func(_ lease.Result, err error) {
		if err != nil {
			c.t.Errorf("lease lifecycle under %s: %v", prefix, err)
		}
	}
	for i := range keys {
		key := fmt.Sprintf("%s/%d", prefix, i)
		a, err := client.Acquire(ctx, lease.AcquireRequest{
			Key:        key,
			Owner:      "o",
			TTL:        30 * time.Second,
			Attributes: map[string]string{"addr": "h:1", "v": "2"},
		})
		check(a, err)
		epoch := a.Record.Epoch
		check(client.Renew(ctx, lease.RenewRequest{Key: key, Owner: "o", Epoch: epoch, TTL: time.Minute}))
		check(client.Forget(ctx, lease.ForgetRequest{Key: key, Owner: "o", Epoch: epoch}))
		check(client.Release(ctx, lease.ReleaseRequest{Key: key, Owner: "o", Epoch: epoch}))
		// This lease can expire before a retry. With a request ID, the retry then fails instead of acquiring it again.
		a, err = client.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "p", TTL: lease.MinTTL, RequestID: "last"})
		if lease.CodeOf(err) != lease.CodeLost {
			check(a, err)
		}
	}
}

// checkHistory checks that the events of each key match the key's history after the log index after. A history has no
// expiries, so each expiry event is instead compared with the lease that the earlier events describe.
func (c *cluster) checkHistory(events []lease.Event, after uint64, keys []string) {
	c.t.Helper()
	client := c.dial()
	for _, key := range keys {
		page, err := client.History(c.within(20*time.Second), lease.HistoryRequest{
			Key:      key,
			PageSize: lease.MaxPageSize,
		})
		require.NoError(c.t, err)
		var want, got []string
		for _, e := range page.Entries {
			if e.Index > after {
				want = append(
					want,
					fmt.Sprintf("%d %v %s %d at %d", e.Index, protocol.EventKindOf(e.Op), e.Owner, e.Epoch, e.At),
				)
			}
		}

		// until and held describe the key's lease after the events so far.
		until := lease.Instant(0)
		held := false
		for _, e := range events {
			if e.Record.Key != key {
				continue
			}
			if e.Kind == lease.Expired {
				if !held || until != e.Record.LeaseUntil || e.At < until {
					c.t.Errorf("expiry %+v does not match the lease (held = %v, until = %d)", e, held, until)
				}
				held = false
				continue
			}
			if held && e.Kind == lease.Acquired {
				c.t.Errorf("grant %+v before the previous lease ended", e)
			}
			until = e.Record.LeaseUntil
			held = e.Kind != lease.Released
			got = append(got, fmt.Sprintf("%d %v %s %d at %d", e.Index, e.Kind, e.Record.Owner, e.Record.Epoch, e.At))
		}
		if !slices.Equal(got, want) {
			c.t.Errorf("events of %s:\n got %q\nwant %q", key, got, want)
		}
	}
}

func keysOf(prefix string, n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprintf("%s/%d", prefix, i)
	}
	return keys
}

func eventsUpTo(events []lease.Event, index uint64) []lease.Event {
	return slices.DeleteFunc(slices.Clone(events), func(e lease.Event) bool { return e.Index > index })
}

func count(events []lease.Event, kind lease.EventKind) (n int) {
	for _, e := range events {
		if e.Kind == kind {
			n++
		}
	}
	return n
}

// checkListing applies the events of w to its listing. Each event must follow from the previous record of its key, and
// the result must equal final. With the selection HeldOnly, the listing omits the keys that were free.
func (c *cluster) checkListing(w *watched, final map[string]lease.Record, selection lease.Selection) {
	c.t.Helper()
	c.t.Logf("%d records at %d, %d events", len(w.records), w.synced.Index, len(w.events))
	if w.synced.Index == 0 || len(w.records) == 0 {
		c.t.Error("the listing was not completed")
	}
	state := maps.Clone(w.records)
	for _, e := range w.events {
		before := state[e.Record.Key]
		if selection == lease.HeldOnly && before.Epoch == 0 {
			// The key is not listed, so assume a lease of the previous epoch that has ended.
			before = e.Record
			before.Epoch -= 1
			before.LeaseUntil = 0
		}
		switch {
		case e.Index <= w.synced.Index:
			c.t.Errorf("event = %+v, want an index after the listing at %v", e, w.synced)
		case !eventFollows(before, e):
			c.t.Errorf("event %+v is inconsistent with the previous record %+v", e, before)
		}
		state[e.Record.Key] = e.Record
	}
	for key, r := range final {
		got, seen := state[key]
		mustMatch := seen || selection == lease.AllRecords
		if mustMatch && !reflect.DeepEqual(got, r) {
			c.t.Errorf("watched state of %s = %+v, want %+v", key, got, r)
		}
	}
}

// eventFollows reports whether e can happen to a key whose record is before.
func eventFollows(before lease.Record, e lease.Event) bool {
	switch e.Kind {
	case lease.Acquired:
		return e.Record.Epoch == before.Epoch+1 && before.ExpiredAt(e.At)
	case lease.Expired:
		return reflect.DeepEqual(e.Record, before)
	default:
		return e.Record.Epoch == before.Epoch
	}
}
