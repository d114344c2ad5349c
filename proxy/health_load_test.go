//go:build unix

package proxy_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file has the runs of TestHealthSeeds in which the tenants cause the fault, and so take it with them.

const (
	loadTenants = 12
	// loadTime is long enough for three replicas to step aside in turn.
	loadTime = 2 * time.Minute
	// writeInterval is the time between a tenant's writes, and their timeout.
	writeInterval = 5 * time.Second
	// maxLatency is that of an overloaded store, whose checks must not time out.
	maxLatency = 20 * time.Second
)

// loadSeed is a fault that load causes.
type loadSeed struct {
	seed    int
	symptom string
	// hot is how many tenants overload any replica. If it is 0, three replicas have too many tenants, and a fourth joins.
	hot int
}

// drawLoad returns every combination for any 9 consecutive seeds.
func drawLoad(seed int) loadSeed {
	return loadSeed{seed: seed, symptom: []string{"check", "store", "disk"}[seed%3], hot: (2*seed + seed/3) % 3}
}

func (l loadSeed) String() string {
	return fmt.Sprintf("%d-%s-follows-%s", l.seed, l.symptom, []string{"load", "one-tenant", "two-tenants"}[l.hot])
}

// harm is what the tenants of a run have suffered.
type harm struct {
	failedWrites, moves int
	unready             int // the most replicas at once
}

// compare requires that healing does no more harm than doing nothing, except for one evacuation: until its tenants have
// left, a lone replica with a fault cannot know that they have caused it.
func (l loadSeed) compare(t *testing.T) {
	var healing, control harm
	simulateNotes(t, func(s *notesService) { healing = l.run(s) })
	simulateNotes(t, func(s *notesService) {
		s.neverStepAside = true
		control = l.run(s)
	})
	t.Logf("with healing: %+v, without: %+v", healing, control)
	require.Positive(t, control.failedWrites, "the fault has had no effect")
	require.Zero(t, control.unready)

	const share = loadTenants / 3
	allowed := control
	allowed.failedWrites += loadTenants     // the runs differ in their timing
	if l.hot == 0 && l.symptom == "store" { // a move waits for whichever upload is in progress
		allowed.failedWrites += loadTenants * int(maxLatency/writeInterval)
	}
	if l.hot == 1 {
		allowed.moves += 3 * share                                        // they leave, and the replica gets its share back, partly by a detour
		allowed.failedWrites += share * int(40*time.Second/writeInterval) // until then, they may join the hot tenant
	}
	require.LessOrEqual(t, healing.unready, 1, "replicas that have stepped aside at once")
	require.LessOrEqual(t, healing.moves, allowed.moves, "moves")
	require.LessOrEqual(t, healing.failedWrites, allowed.failedWrites, "failed writes")
}

// loadRun is the simulation of a [loadSeed].
type loadRun struct {
	healthRun
	loadSeed
	keys    []string
	latency time.Duration // of an overloaded store
	failed  atomic.Int64
}

func (l loadSeed) run(service *notesService) (h harm) {
	s := &loadRun{loadSeed: l}
	s.random = rand.New(rand.NewPCG(uint64(l.seed), 2))
	s.latency = maxLatency - upTo(s.random, 12*time.Second)
	for i := range loadTenants {
		s.keys = append(s.keys, fmt.Sprint("k", i))
	}
	service.config.HangTimeout = 15 * time.Second
	s.startService(service, s.keys)

	var tasks sync.WaitGroup
	running, stop := context.WithCancel(s.Context())
	defer tasks.Wait()
	defer stop()
	tasks.Go(func() { s.balanceLoop(running) })
	tasks.Go(func() { s.countMoves(running) })
	for _, key := range s.keys {
		tasks.Go(func() { s.writeLoop(running, key) })
		time.Sleep(upTo(s.random, time.Second))
	}
	for _, r := range s.all() {
		tasks.Go(func() { s.overloadLoop(running, r) })
	}
	if l.hot == 0 {
		time.Sleep(upTo(s.random, 30*time.Second))
		r := s.start()
		tasks.Go(func() { s.overloadLoop(running, r) })
	}
	for range loadTime / time.Second {
		time.Sleep(time.Second)
		h.unready = max(h.unready, len(slices.DeleteFunc(s.all(), (*notesReplica).ready)))
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, moves := range s.moves {
		h.moves += moves
	}
	h.failedWrites = int(s.failed.Load())
	return h
}

func (s *loadRun) writeLoop(ctx context.Context, key string) {
	for n := 0; ctx.Err() == nil; n++ {
		next := time.Now().Add(writeInterval)
		entries := s.entries()
		if len(entries) == 0 || !s.write(ctx, entries[n%len(entries)], key, fmt.Sprint(n), writeInterval).succeeded {
			s.failed.Add(1)
		}
		wakeup.Sleep(ctx, time.Until(next))
	}
}

// overloadLoop gives r the symptom for as long as it has the cause.
func (s *loadRun) overloadLoop(ctx context.Context, r *notesReplica) {
	await := func(overloaded bool) bool {
		for s.isOverloaded(r) != overloaded && wakeup.Sleep(ctx, 100*time.Millisecond) {
		}
		return ctx.Err() == nil
	}
	for await(true) {
		overload, relieve := context.WithCancel(ctx)
		switch s.symptom {
		case "check":
			r.appFault.begin(overload, false)
		case "disk":
			r.disk.full.begin(overload, false)
		case "store":
			r.objects.inject("", func(_ context.Context, call storeCall) error {
				wakeup.Sleep(overload, s.latency)
				call.apply()
				return nil
			})
		}
		await(false)
		relieve()
	}
}

func (s *loadRun) isOverloaded(r *notesReplica) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	var tenants, hot int
	for i, key := range s.keys {
		if strings.Contains(s.owners[s.config.Service+"/"+key], r.name+":") {
			tenants++
			if i < s.hot {
				hot++
			}
		}
	}
	return hot > 0 || (s.hot == 0 && tenants > loadTenants/4)
}
