package shards

import (
	"fmt"
	"testing"

	"github.com/leasenode/leasenode/lease"
)

func TestMembersTrackLiveLeases(t *testing.T) {
	record := func(name string, until lease.Instant) lease.Record {
		return lease.Record{Key: "members/" + name, Epoch: 1, LeaseUntil: until, Attributes: map[string]string{keysAttribute: "id"}}
	}
	event := func(kind lease.EventKind, name string, at lease.Instant) lease.WatchUpdate {
		return lease.WatchUpdate{Events: []lease.Event{{Kind: kind, Record: record(name, 1000), At: at}}}
	}
	m := members{prefix: "members/"}
	for i, step := range []struct {
		update  lease.WatchUpdate
		changes bool
		live    string
	}{
		{lease.WatchUpdate{Reset: true, Records: []lease.Record{record("a", 100), record("b", 200)}}, false, "map[]"},
		{lease.WatchUpdate{Records: []lease.Record{record("c", 300), record("a", 101)}}, false, "map[]"},
		{lease.WatchUpdate{Synced: true, Now: 200}, true, "map[c:id]"},
		{lease.WatchUpdate{Now: 250}, false, "map[c:id]"},
		{event(lease.Acquired, "d", 260), true, "map[c:id d:id]"},
		{event(lease.Forgotten, "d", 270), false, "map[c:id d:id]"},
		{event(lease.Expired, "c", 1001), true, "map[d:id]"},
		{lease.WatchUpdate{Reset: true, Records: []lease.Record{record("e", 900)}}, false, "map[d:id]"},
		{lease.WatchUpdate{Synced: true, Now: 400}, true, "map[e:id]"},
		{event(lease.Released, "e", 1000), true, "map[]"},
		{event(lease.Retired, "e", 2000), false, "map[]"},
		{event(lease.Restored, "e", 2000), false, "map[]"},
		{event(lease.Acquired, "f", 500), true, "map[f:id]"},
		{event(lease.Evicted, "f", 500), false, "map[f:id]"},
		{event(lease.Evicted, "f", 1000), true, "map[]"},
	} {
		if changes := m.apply(step.update); changes != step.changes || fmt.Sprint(m.live) != step.live {
			t.Errorf("step %d: apply = %v with members %v, want %v with %v", i, changes, m.live, step.changes, step.live)
		}
	}
}

// A session extends a lease without an event, so an early page can show an expiry that has passed.
func TestMembersIncludeListedLeaseOfASession(t *testing.T) {
	m := members{prefix: "members/"}
	m.apply(lease.WatchUpdate{Reset: true, Records: []lease.Record{
		{Key: "members/attached", Epoch: 1, LeaseUntil: 1, Session: 1},
		{Key: "members/expired", Epoch: 1, LeaseUntil: 1},
	}})
	m.apply(lease.WatchUpdate{Synced: true, Now: 2})
	if _, live := m.live["attached"]; !live || len(m.live) != 1 {
		t.Errorf("got members %v, want only attached", m.live)
	}
}
