//go:build unix

package proxy_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// recoveryTime is how soon after a fault all tenants must be served again.
const recoveryTime = 15 * time.Second

// dependencyFault breaks a dependency of r until ctx ends.
type dependencyFault struct {
	name   string
	reason string // in /readyz
	inject func(ctx context.Context, r *notesReplica, hangs bool)
}

func dependencyFaults() []dependencyFault {
	return []dependencyFault{
		{"application", "application", func(ctx context.Context, r *notesReplica, hangs bool) { r.appFault.begin(ctx, hangs) }},
		{"disk", "disk", func(ctx context.Context, r *notesReplica, hangs bool) { r.disk.begin(ctx, hangs) }},
		{"store", "store", breakStore("")},
		{"uploads", "store", breakStore("put")},
		{"cluster", "cluster", breakCluster},
		{"inbound", "forwarding", func(ctx context.Context, r *notesReplica, hangs bool) {
			for _, peer := range r.service.replicas {
				peer.link(r.name+":80").begin(ctx, hangs)
			}
		}},
		{"outbound", "forwarding", func(ctx context.Context, r *notesReplica, hangs bool) {
			for _, peer := range r.service.replicas {
				r.link(peer.name+":80").begin(ctx, hangs)
			}
		}},
	}
}

func breakStore(prefix string) func(context.Context, *notesReplica, bool) {
	return func(ctx context.Context, r *notesReplica, hangs bool) {
		var o outage
		o.begin(ctx, hangs)
		r.objects.inject(prefix, func(_ context.Context, call storeCall) error {
			err := o.pass(context.Background()) // like a mount, whose calls cannot be canceled
			if err == nil {
				call.apply()
			}
			return err
		})
	}
}

func breakCluster(ctx context.Context, r *notesReplica, hangs bool) {
	if hangs {
		r.store.Hang()
	} else {
		r.store.Partition()
	}
	context.AfterFunc(ctx, r.store.Heal)
}

// TestHealthSeeds breaks one dependency of one, two or all three replicas, behind a load balancer. Any 63 consecutive
// seeds have every combination with an error, a hang, and a fault that comes and goes. It then draws faults that follow
// a tenant or the load.
func TestHealthSeeds(t *testing.T) {
	faults := dependencyFaults()
	for i := range cmp.Or(*seedCount, testsize.Pick[uint64](63, 7)) {
		seed := int(*firstSeed + i)
		variant := seed % 9 // 9 and the number of faults have no common divisor
		run := &healthRun{
			random: rand.New(rand.NewPCG(uint64(seed), 1)),
			fault:  faults[seed%len(faults)],
			broken: 1 + variant%3,
			kind:   []string{"error", "hang", "flapping"}[variant/3],
		}
		t.Run(fmt.Sprintf("%d-%s-%s-on-%d", seed, run.fault.name, run.kind, run.broken), func(t *testing.T) {
			simulateNotes(t, run.run)
		})
	}
	for i := range cmp.Or(*seedCount, testsize.Pick[uint64](4, 1)) {
		load := drawLoad(int(*firstSeed + i))
		t.Run(load.String(), load.compare)
	}
}

// healthRun is the simulation of one seed.
type healthRun struct {
	*notesService
	random *rand.Rand
	fault  dependencyFault
	broken int // how many replicas
	kind   string

	mu      sync.Mutex
	inUse   []*notesReplica   // by the load balancer
	removed int               // how often it has taken a replica out
	owners  map[string]string // by key
	moves   map[string]int    // by key
}

func healthKeys() []string { return []string{"k1", "k2", "k3", "k4", "k5", "k6"} }

func (s *healthRun) shared() bool { return s.broken == len(s.replicas) }

// startService starts three replicas, and deals the keys to them.
func (s *healthRun) startService(service *notesService, keys []string) {
	s.notesService = service
	s.owners, s.moves = map[string]string{}, map[string]int{}
	s.config.Health = "/health"
	s.config.Callback = pick(s.random, []string{"", "/hook"})
	s.sidecar = true // so that the proxy outlives a hang
	for range 3 {
		s.inUse = append(s.inUse, s.start())
		time.Sleep(upTo(s.random, time.Second))
	}
	for i, key := range keys {
		s.replicas[i%3].read(key)
	}
}

func (s *healthRun) all() []*notesReplica {
	s.notesService.mu.Lock()
	defer s.notesService.mu.Unlock()
	return slices.Clone(s.replicas)
}

// stays reports whether the fault is one for which nobody steps aside, because too many replicas have it.
func (s *healthRun) stays() bool {
	return s.shared() || (s.fault.reason == "application" && s.broken > 1)
}

func (s *healthRun) run(service *notesService) {
	s.startService(service, healthKeys())

	var tasks sync.WaitGroup
	defer tasks.Wait()
	running, stop := context.WithCancel(s.Context())
	defer stop()
	tasks.Go(func() { s.balanceLoop(running) })
	tasks.Go(func() { s.countMoves(running) })
	for _, key := range healthKeys()[:s.random.IntN(7)] { // the other tenants are idle
		random := rand.New(rand.NewPCG(s.random.Uint64(), 0))
		tasks.Go(func() { s.clientLoop(running, random, key) })
	}
	time.Sleep(2*time.Second + upTo(s.random, 3*time.Second))

	if s.kind == "flapping" {
		s.flap()
	} else {
		s.failOnce()
	}
	s.checkMoves()
	time.Sleep(recoveryTime)
	s.requireServed("after")
	stop()
	if s.stays() {
		s.checkMoves()
	}
	if s.kind != "flapping" {
		time.Sleep(30 * time.Second)
		for _, r := range s.replicas {
			require.Equal(s, "200 ok", r.health(), r.name)
			require.Positive(s, r.keys(), "%s has not got tenants back", r.name)
		}
	}
}

func (s *healthRun) inject(hangs bool) (heal func()) {
	ctx, heal := context.WithCancel(s.Context())
	s.Logf("%s the fault begins", time.Now().Format("04:05.000"))
	for _, r := range s.replicas[:s.broken] {
		s.fault.inject(ctx, r, hangs)
	}
	return heal
}

func (s *healthRun) failOnce() {
	heal := s.inject(s.kind == "hang")
	defer heal()
	var first sync.WaitGroup
	if s.fault.name == "uploads" { // only a write reveals this fault
		first.Go(func() { s.write(s.Context(), s.replicas[0], "k1", "first", time.Second) })
	}
	time.Sleep(recoveryTime - time.Second)
	first.Wait()
	if isStorage := s.fault.reason == "store" || s.fault.reason == "disk"; isStorage && s.kind == "hang" && s.broken == 2 {
		time.Sleep(s.config.SQLiteTimeout) // until then, it may only be slow
	}
	for i, r := range s.replicas {
		switch {
		case i >= s.broken:
			require.Equal(s, "200 ok", r.health(), r.name)
		case s.stays():
			require.Contains(s, r.health(), "200 degraded: "+s.fault.reason, r.name)
		default:
			require.Contains(s, r.health(), "503 unhealthy: "+s.fault.reason, r.name)
		}
	}
	if !s.stays() {
		if s.fault.name == "application" {
			require.Positive(s, s.replicas[0].keys())
			time.Sleep(s.config.HangTimeout) // only the user can say how long the application may be busy
		}
		s.requireServed("during")
	}
	time.Sleep(upTo(s.random, 10*time.Second))
}

func (s *healthRun) flap() {
	hangs := s.random.IntN(2) == 0
	longest := pick(s.random, []time.Duration{2 * time.Second, 6 * time.Second, 14 * time.Second})
	for range 4 {
		time.Sleep(500*time.Millisecond + upTo(s.random, 8*time.Second))
		heal := s.inject(hangs)
		time.Sleep(longest/2 + upTo(s.random, longest/2))
		heal()
	}
}

// requireServed writes to each tenant through each replica that the load balancer uses, which may take a second.
func (s *healthRun) requireServed(note string) {
	entries := s.entries()
	require.NotEmpty(s, entries)
	var writes sync.WaitGroup
	for _, r := range entries {
		for _, key := range healthKeys() {
			writes.Go(func() {
				result := s.write(s.Context(), r, key, note+"."+r.name, time.Second)
				assert.True(s, result.succeeded, "%s through %s: %+v", time.Now().Format("04:05.000"), r.name, result)
			})
		}
	}
	writes.Wait()
}

func (s *healthRun) checkMoves() {
	s.mu.Lock()
	defer s.mu.Unlock()
	require.Len(s, s.owners, len(healthKeys()))
	if s.stays() {
		require.Empty(s, s.moves, "a shared fault has moved tenants")
		require.Zero(s, s.removed, "a shared fault has taken replicas out")
	}
	// A tenant leaves each broken replica at most once. The others may then need one move for balance.
	for key, moves := range s.moves {
		require.LessOrEqual(s, moves, 2, "%s has moved back and forth", key)
	}
}

func (s *healthRun) write(ctx context.Context, r *notesReplica, key, note string, limit time.Duration) noteResult {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return r.do(ctx, noteRequest{key: key, style: plain, note: key + "." + note})
}

func (s *healthRun) clientLoop(ctx context.Context, random *rand.Rand, key string) {
	for n := 0; wakeup.Sleep(ctx, upTo(random, 3*time.Second)); n++ {
		if entries := s.entries(); assert.NotEmpty(s, entries, "no replica is ready") {
			s.write(ctx, pick(random, entries), key, fmt.Sprint(n), upTo(random, 30*time.Second))
		}
	}
}

func (s *healthRun) entries() []*notesReplica {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.inUse
}

// balanceLoop follows /readyz every 2 s.
func (s *healthRun) balanceLoop(ctx context.Context) {
	for wakeup.Sleep(ctx, 2*time.Second) {
		ready := slices.DeleteFunc(s.all(), func(r *notesReplica) bool { return !r.ready() })
		s.mu.Lock()
		s.removed += max(0, len(s.inUse)-len(ready))
		s.inUse = ready
		s.mu.Unlock()
	}
}

func (s *healthRun) countMoves(ctx context.Context) {
	for update := range s.memory.Watch(ctx, lease.WatchRequest{Prefix: s.config.Service + "/k", Sync: true}) {
		records := update.Records
		for _, e := range update.Events {
			if e.Kind == lease.Acquired {
				records = append(records, e.Record)
			}
		}
		s.mu.Lock()
		for _, r := range records {
			owner := r.Attributes[ondemand.AddressAttribute]
			if before, known := s.owners[r.Key]; known && before != owner {
				s.moves[r.Key]++
				s.Logf("%s %s moves from %s to %s", time.Now().Format("04:05.000"), r.Key, before, owner)
			}
			s.owners[r.Key] = owner
		}
		s.mu.Unlock()
	}
}
