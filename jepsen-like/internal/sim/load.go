package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
)

// startLoad starts the workloads of the seed. stop returns when they have finished.
func (r *runner) startLoad() (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	ledger := workload.NewLedger(0, r.recorder)
	var all sync.WaitGroup
	all.Go(func() { r.runClients(ctx) })
	all.Go(func() { r.checkProgress(ctx) })
	if isLinkSeed(r.seed) {
		all.Go(func() { r.writeLargeEntries(ctx) })
	}

	workloads := map[feature]func(context.Context){
		featureAdminister: r.administer,
		featureBackups:    r.saveBackups,
		featureChurn:      r.churn,
		featureReads:      r.readPages,
		featureSettings:   r.varySettings,
		featureQueue: func(ctx context.Context) {
			workload.Queue(ctx, workload.QueueOptions{
				Seed:   r.seed,
				Key:    "q/k1",
				Client: r.client,
				Now:    r.cluster.Now,
				Ledger: ledger,
			})
		},
	}
	for f, run := range workloads {
		if r.profile.has(f) {
			all.Go(func() { run(ctx) })
		}
	}

	resource := workload.NewMemoryResource(r.cluster.Now)
	failures := make([]error, r.cluster.Holders())
	for i := range failures {
		all.Go(func() { failures[i] = r.hold(ctx, i, ledger, resource) })
	}
	var sessionsFailure error
	if r.profile.has(featureSessions) {
		all.Go(func() { sessionsFailure = r.holdMany(ctx, ledger, resource) })
	}

	return func() error {
		cancel()
		all.Wait()
		ledger.Close()
		return errors.Join(append(failures, sessionsFailure)...)
	}
}

// runClients sends random operations.
func (r *runner) runClients(ctx context.Context) {
	workload.Clients(ctx, workload.ClientOptions{
		Seed:      r.seed,
		Clients:   r.profile.clients,
		Keys:      clientKeys,
		Prefix:    "c/",
		Endpoints: r.endpoints,
		Now:       r.cluster.Now,
		Pause:     restTime,
		Rotate:    rotate,
		Omit:      r.profile.omitted,
		Sink:      r.recorder,
	})
}

// administer evicts holders and retires their keys.
func (r *runner) administer(ctx context.Context) {
	o := workload.AdministerOptions{Seed: r.seed, Endpoints: r.endpoints, Now: r.cluster.Now, Sink: r.recorder}
	for i := range holderKeys {
		o.Keys = append(o.Keys, holderKey(i))
	}
	workload.Administer(ctx, o)
}

func holderKey(i int) string { return fmt.Sprintf("h/k%d", i%holderKeys+1) }

// hold runs holder i.
func (r *runner) hold(ctx context.Context, i int, ledger *workload.Ledger, resource workload.Resource) error {
	name := fmt.Sprintf("h%d", i+1)
	random := rand.New(rand.NewPCG(r.seed, 0x74746c00+uint64(i)))
	run := workload.Hold
	if i < holderKeys && r.profile.has(featureElect) {
		run = func(ctx context.Context, o workload.HoldOptions) error {
			return workload.Elect(ctx, o, "h/shared", "h/"+name)
		}
	}
	return r.cluster.holders[i].hold(ctx, workload.HoldOptions{
		Seed:     r.seed + uint64(i)<<32,
		Name:     name,
		Key:      holderKey(i),
		TTL:      800*time.Millisecond + time.Duration(random.IntN(22))*100*time.Millisecond,
		Resource: resource,
		Sink:     ledger.Of(name),
	}, run)
}

// holdMany runs two holders that contend for several keys each, and evicts single keys.
func (r *runner) holdMany(ctx context.Context, ledger *workload.Ledger, resource workload.Resource) error {
	var keys []string
	for i := range sessionKeys {
		keys = append(keys, fmt.Sprintf("s/k%d", i+1))
	}
	var all sync.WaitGroup
	failures := make([]error, min(2, r.cluster.Holders()))
	for i := range failures {
		name := fmt.Sprintf("s%d", i+1)
		o := workload.HoldOptions{
			Seed:     r.seed + uint64(i)<<32,
			Name:     name,
			TTL:      oneOf(newRandom(r.seed, name), time.Second, 2500*time.Millisecond),
			Resource: resource,
			Sink:     ledger.Of(name),
		}
		all.Go(func() {
			failures[i] = r.cluster.holders[i].hold(ctx, o, func(ctx context.Context, o workload.HoldOptions) error {
				return workload.HoldMany(ctx, o, keys, func(err error) { r.passes(keptKey, err) })
			})
		})
	}

	workload.Administer(ctx, workload.AdministerOptions{
		Seed:      ^r.seed,
		Name:      "admin2",
		Keys:      keys,
		Endpoints: r.endpoints,
		Now:       r.cluster.Now,
		Sink:      r.recorder,
	})
	all.Wait()
	return errors.Join(failures...)
}

func (r *runner) churn(ctx context.Context) {
	workload.Churn(ctx, workload.ChurnOptions{
		Seed:      r.seed,
		Prefix:    churnPrefix + strings.Repeat("x", r.profile.keyPadding),
		Endpoints: r.endpoints,
		Now:       r.cluster.Now,
		Sink:      r.recorder,
	})
}

// writeLargeEntries proposes an entry that exceeds any MTU twice a second. Once a minute, it proposes a
// burst that takes 10 s at minBandwidth.
func (r *runner) writeLargeEntries(ctx context.Context) {
	const (
		interval     = 500 * time.Millisecond
		burstEvery   = 120 // intervals
		burstEntries = 8
	)
	for round := 0; sleep(ctx, interval) == nil; round++ {
		entries, bytes := 1, 2<<10
		if round%burstEvery == 0 {
			entries, bytes = burstEntries, 10*minBandwidth/burstEntries
		}
		for _, m := range r.cluster.machines {
			b := m.backend()
			if b == nil {
				continue
			}
			for i := 0; i < entries && b.IsLeader(); i++ {
				_, _ = b.Propose(ctx, largeEntry(bytes)) // only the load matters
			}
		}
	}
}

// largeEntry returns mutations of about that size. They release a key that does not exist.
func largeEntry(bytes int) []lease.Mutation {
	release := lease.Mutation{Op: lease.OpRelease, Key: strings.Repeat("x", lease.MaxKeyBytes), Owner: "nobody", Epoch: 1}
	return slices.Repeat([]lease.Mutation{release}, bytes/lease.MaxKeyBytes)
}

// varySettings changes settings until ctx ends, sometimes to invalid values.
func (r *runner) varySettings(ctx context.Context) {
	random := newRandom(r.seed, "settings")
	standard := fsm.DefaultSettings()
	for sleep(ctx, upTo(random, 3*time.Second)) == nil {
		changes := map[string]uint64{
			"history-operations": oneOf(random, 1, 10, 100, standard.HistoryOperations, standard.HistoryOperations),
			"max-ttl-ms":         oneOf(random, 3000, standard.MaxTTL), // holders stay below both
			"max-keys":           standard.MaxKeys,
			"max-sessions":       oneOf(random, 2, standard.MaxSessions, standard.MaxSessions),
		}
		if random.IntN(3) == 0 {
			changes[oneOf(random, "max-keys", "max-ttl-ms", "retire-after-ms", "unknown")] = 5 // valid only for the first
		}
		if r.cluster.Now() > fsm.MinIdle/3 {
			changes["max-keys"] = standard.MaxKeys // the history cannot explain keys that the leader retires
		}
		timed, cancel := context.WithTimeout(ctx, time.Second)
		_, _ = oneOf(random, r.clients...).ChangeSettings(timed, changes) // the model follows the log
		cancel()
	}
}
