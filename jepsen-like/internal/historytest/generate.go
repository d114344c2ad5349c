// Package historytest generates synthetic histories for testing the checkers. It simulates clients,
// a lossy network and a fenced resource around an in-memory store, from a seed and in virtual time.
// It is single-threaded, and does not test a cluster.
package historytest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// Setup configures [Generate].
type Setup struct {
	Seed uint64
	// Clients is how many clients there are; each works on one key at a time.
	Clients int
	Keys    []string
	Length  time.Duration
	// Loss is the percentage of operations that are lost, delayed or lose their response.
	Loss int
	// Attempts is recorded in each operation: 1, or 0 for unknown.
	Attempts int
	// Wrap, if set, injects a bug into the store.
	Wrap func(lease.Store) lease.Store
	// Operators adds the admin operations evict and retire. It selects a store that supports them, so Wrap has
	// no effect.
	Operators bool
	// Without, if set, injects a bug into that store, by disabling one of its rules.
	Without Rule
	// Guessing makes clients send random operations with guessed epochs and old request IDs. With a
	// high Loss, entire leases go unobserved. There are no local views or writes.
	Guessing bool
}

// store is what clients use of a [lease.Store].
type store interface {
	Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error)
	Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error)
	Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error)
	Forget(ctx context.Context, req lease.ForgetRequest) (lease.Result, error)
	Get(ctx context.Context, req lease.GetRequest) (lease.Result, error)
}

// generator builds a run. It is a discrete-event simulation: clients schedule actions, and loop executes them
// in time order. It also plays the fenced resource, which rejects a write whose epoch ("token") is outdated.
type generator struct {
	setup  Setup
	random *rand.Rand
	clock  *leasetest.ManualClock
	memory *leasetest.Memory // a correct store
	store  store             // what clients call: memory, its wrapper, or adminStore
	// adminStore is the store if Setup.Operators is set.
	adminStore   *adminStore
	run          history.Run
	events       []event           // sorted by time
	now          time.Duration     // the virtual time since the start
	nextID       int               // the ID of the latest operation
	highestToken map[string]uint64 // the highest that each key's resource has seen
	writeCount   map[string]int    // by key
}

// event is an action that is scheduled in virtual time.
type event struct {
	at time.Duration
	do func()
}

// Generate returns a run that depends only on s.
func Generate(s Setup) history.Run {
	clock := leasetest.NewManualClock(time.Unix(1_700_000_000, 123_456_789))
	memory := leasetest.NewMemory(clock)
	g := &generator{
		setup:        s,
		random:       rand.New(rand.NewPCG(s.Seed, 1)),
		clock:        clock,
		memory:       memory,
		store:        memory,
		highestToken: map[string]uint64{},
		writeCount:   map[string]int{},
	}
	if s.Wrap != nil {
		g.store = s.Wrap(memory)
	}

	if s.Operators {
		g.adminStore = &adminStore{
			now:     func() lease.Instant { return lease.Instant(clock.Wall().UnixNano()) },
			without: s.Without,
			keys:    map[string]*keyState{},
		}
		g.store = g.adminStore
	}

	for i := range s.Clients {
		c := &client{generator: g, name: fmt.Sprintf("c%d", i+1), key: s.Keys[i%len(s.Keys)]}
		g.at(g.upTo(100*time.Millisecond), c.next)
	}
	g.loop()
	g.finish()
	return g.run
}

// at schedules do, after any other events of the same time.
func (g *generator) at(when time.Duration, do func()) {
	// The comparison never reports a match, so the search finds the first event that is later.
	i, _ := slices.BinarySearchFunc(g.events, when, func(e event, t time.Duration) int {
		if e.at <= t {
			return -1
		}
		return 1
	})
	g.events = slices.Insert(g.events, i, event{when, do})
}

func (g *generator) after(d time.Duration, do func()) { g.at(g.now+d, do) }

// upTo draws a positive duration of at most d.
func (g *generator) upTo(d time.Duration) time.Duration {
	return time.Duration(g.random.Int64N(int64(d))) + 1
}

func (g *generator) percentChance(percent int) bool { return g.random.IntN(100) < percent }

func (g *generator) loop() {
	for len(g.events) > 0 {
		next := g.events[0]
		g.events = g.events[1:]
		g.clock.Advance(next.at - g.now)
		g.now = next.at
		next.do()
	}
}

// finish records the store's final state, as the harness does.
func (g *generator) finish() {
	ctx := context.Background()
	g.run.Info = history.Info{
		Name:   "test",
		Seed:   int64(g.setup.Seed),
		Nodes:  []string{"n1", "n2", "n3"},
		Began:  g.clock.Wall().Add(-g.now).UTC(),
		Length: g.now,
	}

	// There are no real nodes. Make up equal state hashes and quick recoveries, so that the checks of those
	// pass.
	for i, node := range g.run.Info.Nodes {
		g.run.Digests = append(g.run.Digests, history.Digest{Node: node, Index: 7, Sum: "0f"})
		g.run.Recoveries = append(g.run.Recoveries, history.Recovery{
			Node:   node,
			Healed: g.now / 2,
			Served: g.now/2 + time.Duration(i+1)*time.Second/4,
		})
	}

	if g.adminStore != nil {
		g.finishAdminStore()
		return
	}
	for _, key := range g.setup.Keys {
		page, err := g.store.(lease.Store).History(ctx, lease.HistoryRequest{Key: key, PageSize: lease.MaxPageSize})
		if err != nil {
			panic(err)
		}
		for _, e := range page.Entries {
			e.At = truncateToMillis(e.At)
			g.run.Stored = append(g.run.Stored, e)
		}
		result, err := g.memory.Get(ctx, lease.GetRequest{Key: key})
		if err != nil {
			panic(err)
		}
		result.Record.LeaseUntil = truncateToMillis(result.Record.LeaseUntil)
		if result.Record.Epoch > 0 {
			g.run.Records = append(g.run.Records, result.Record)
		}
	}

	// Merge the keys' histories into log order. Leave a single one alone: sorting would hide the bug of a store
	// that returns it out of order.
	if len(g.setup.Keys) == 1 {
		return
	}
	slices.SortStableFunc(g.run.Stored, func(a, b lease.HistoryEntry) int { return int(a.Index) - int(b.Index) })
}

// finishAdminStore records the history and the records of g.adminStore.
func (g *generator) finishAdminStore() {
	g.run.Records = []lease.Record{} // nil would mean that they could not be read
	for _, e := range g.adminStore.history {
		e.At = truncateToMillis(e.At)
		g.run.Stored = append(g.run.Stored, e)
	}
	for _, key := range g.setup.Keys {
		if k := g.adminStore.keys[key]; k != nil {
			r := k.Record
			r.LeaseUntil = truncateToMillis(r.LeaseUntil)
			g.run.Records = append(g.run.Records, r)
		}
	}
}

// truncateToMillis reduces t to the precision of the real API.
func truncateToMillis(t lease.Instant) lease.Instant { return protocol.InstantFromMillis(t.Millis()) }

// write records an attempt to write to the fenced resource.
func (g *generator) write(holder, key string, token uint64) {
	g.writeCount[key]++
	accepted := token >= g.highestToken[key]
	if accepted {
		g.highestToken[key] = token
	}
	g.run.Writes = append(g.run.Writes, history.Write{
		Seq:      g.writeCount[key],
		Holder:   holder,
		Key:      key,
		Token:    token,
		At:       g.now,
		Accepted: accepted,
	})
}
