package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// The fake cluster returns two pages: the first for the cursor 0, and the second for the cursor 4. The time left counts
// from each page's own Now. Names with the invisible character U+202E, which reverses text, must be escaped.
func TestSessionsListsEveryPage(t *testing.T) {
	i := invocation{cluster: fakeCluster{sessions: map[lease.SessionID]lease.SessionsPage{
		0: {
			Now:  protocol.InstantFromMillis(1000),
			Next: 4,
			Sessions: []lease.Session{
				{ID: 4, Owner: "a", TTL: 10 * time.Second, Until: protocol.InstantFromMillis(8500), Leases: 300},
			},
		},
		4: {
			Now: protocol.InstantFromMillis(2000),
			Sessions: []lease.Session{
				{
					ID:       9,
					Owner:    "b\u202e",
					Identity: "c\u202e",
					TTL:      5 * time.Second,
					Until:    protocol.InstantFromMillis(3000),
				},
			},
		},
	}}}
	assert.Equal(t, outcome{0, `SESSION  OWNER      LEASES  TTL  LEFT  IDENTITY
4        a          300     10s  7.5s  -
9        "b\u202e"  0       5s   1s    "c\u202e"
`, ""}, i.run("sessions"))
	assert.Equal(t, `{"sessions":[{"session":4,"owner":"a","leases":300,"ttl_ms":10000,"until_ms":8500,"remaining_ms":7500},`+
		`{"session":9,"owner":"b\u202e","identity":"c\u202e","leases":0,`+
		`"ttl_ms":5000,"until_ms":3000,"remaining_ms":1000}]}`+"\n",
		i.run("sessions", "-o", "json").stdout)

	none := invocation{cluster: fakeCluster{}}
	assert.Equal(t, "no sessions\n", none.run("sessions").stdout)
	assert.Equal(t, `{"sessions":[]}`+"\n", none.run("sessions", "-o", "json").stdout)
}

// The lease of "o" on "k" has epoch 1, and is attached to session 2. Every query must show that session, in tables and
// in JSON, until the lease has expired.
func TestQueriesShowTheSessionOfALease(t *testing.T) {
	store, clock := pausedStore()
	_, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute})
	require.NoError(t, err)
	for range 2 { // so that the ID differs from the epoch
		_, err = store.OpenSession(t.Context(), lease.OpenSessionRequest{Owner: "o", TTL: time.Minute})
		require.NoError(t, err)
	}

	attached, err := store.Renew(t.Context(), lease.RenewRequest{
		Key:     "k",
		Owner:   "o",
		Epoch:   1,
		TTL:     time.Minute,
		Session: 2,
	})
	require.NoError(t, err)
	// watch begins with a listing, which here ends after the record's LeaseUntil. The session may have been renewed
	// meanwhile, so the lease must still be shown as held.
	listing := lease.WatchUpdate{
		Records: []lease.Record{attached.Record},
		Synced:  true,
		Now:     attached.Record.LeaseUntil.Add(time.Second),
	}
	i := invocation{
		cluster: fakeCluster{
			Store:   store,
			Watcher: fakeWatch{updates: []lease.WatchUpdate{listing}, err: lease.ErrUnavailable},
		},
	}
	// The patterns match table rows, in which "o 1 2" is the owner, the epoch and the session.
	for want, args := range map[string][]string{
		`session +2\n`:          {"get", "k"},
		`o +1 +2 +-`:            {"list"},
		`renew +k +o +1 +2\n`:   {"history"},
		`held +k +o +1 +2 +-\n`: {"watch"},
	} {
		assert.Regexp(t, want, i.run(args...).stdout)
		assert.Contains(t, i.run(append(args, "-o", "json")...).stdout, `"session":2,`)
	}

	clock.Advance(time.Minute)
	assert.Regexp(t, `free +o +1 +- +-`, i.run("list").stdout)
	assert.Regexp(t, `epoch +1\n$`, i.run("get", "k").stdout)
}
