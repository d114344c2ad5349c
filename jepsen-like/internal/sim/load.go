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
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
)

// This file starts the load: what clients and holders do while the faults are injected. Package workload
// implements most of it, and records the requests and responses for the checks. The seed's profile
// (profile.go) says which optional workloads, or features, run.
//
// The workloads use separate keys: c/ for random operations, h/ and s/ for holders, q/ for the wait queue,
// and b/ for churn.

// The size of the load.
const (
	holders     = 4
	holderKeys  = 2                      // keys for which those holders contend
	sessionKeys = 5                      // keys of the holders that have several at a time
	clientKeys  = 3                      // keys on which clients perform random operations
	clientPause = 120 * time.Millisecond // between a client's operations
	// keyRotationInterval is how often clients switch to new keys, which keeps each key's history short enough to check.
	keyRotationInterval = 10 * time.Second
)

// startLoad starts the workloads of the seed. stop returns when they have finished.
func (r *runner) startLoad() (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())

	// The ledger records when each holder considered itself the owner of a key.
	ledger := workload.NewLedger(0, r.recorder)
	var all sync.WaitGroup
	all.Go(func() { r.runClients(ctx) })
	all.Go(func() { r.checkProgress(ctx) })
	if kindOfSeed(r.seed) == linkSeed { // its links are slow, or lose large messages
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

	// The resource stands for a database to which holders write with their epochs.
	resource := workload.NewMemoryResource(r.cluster.Now)
	failures := make([]error, r.cluster.Holders())
	for i := range failures {
		all.Go(func() { failures[i] = r.runHolder(ctx, i, ledger, resource) })
	}
	var sessionsFailure error
	if r.profile.has(featureSessions) {
		all.Go(func() { sessionsFailure = r.runSessionHolders(ctx, ledger, resource) })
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
		Pause:     clientPause,
		Rotate:    keyRotationInterval,
		Omit:      r.profile.omitted,
		Sink:      r.recorder,
	})
}

// administer acts as an administrator who revokes the holders' leases, and deletes the records of their keys.
func (r *runner) administer(ctx context.Context) {
	o := workload.AdministerOptions{Seed: r.seed, Endpoints: r.endpoints, Now: r.cluster.Now, Sink: r.recorder}
	for i := range holderKeys {
		o.Keys = append(o.Keys, holderKey(i))
	}
	workload.Administer(ctx, o)
}

// holderKey returns the key of holder i. There are fewer keys than holders, so holders contend.
func holderKey(i int) string { return fmt.Sprintf("h/k%d", i%holderKeys+1) }

// holderSeed returns a separate seed for the random choices of holder i.
func (r *runner) holderSeed(i int) uint64 { return r.seed + uint64(i)<<32 }

// runHolder runs holder i, which acquires its key again and again, and writes to the resource while it has it.
func (r *runner) runHolder(ctx context.Context, i int, ledger *workload.Ledger, resource workload.Resource) error {
	name := fmt.Sprintf("h%d", i+1)
	const ttlStream = 0x74746c00 // separates these random numbers from the others of the seed
	random := rand.New(rand.NewPCG(r.seed, ttlStream+uint64(i)))
	// Holders 0 and 1 have different keys. With featureElect, those two use the library's leader election, Holder.Run,
	// and also run for a key that they share, and one of their own.
	run := workload.Hold
	if i < holderKeys && r.profile.has(featureElect) {
		run = func(ctx context.Context, o workload.HoldOptions) error {
			return workload.Elect(ctx, o, "h/shared", "h/"+name)
		}
	}
	return r.cluster.holders[i].hold(ctx, workload.HoldOptions{
		Seed:     r.holderSeed(i),
		Name:     name,
		Key:      holderKey(i),
		TTL:      800*time.Millisecond + time.Duration(random.IntN(22))*100*time.Millisecond, // 0.8 to 2.9 s
		Resource: resource,
		Sink:     ledger.Of(name),
	}, run)
}

// runSessionHolders tests sessions. It runs two holders that contend for several keys each, and an administrator who
// revokes single leases.
func (r *runner) runSessionHolders(ctx context.Context, ledger *workload.Ledger, resource workload.Resource) error {
	var keys []string
	for i := range sessionKeys {
		keys = append(keys, fmt.Sprintf("s/k%d", i+1))
	}
	var all sync.WaitGroup
	failures := make([]error, min(2, r.cluster.Holders()))
	for i := range failures {
		name := fmt.Sprintf("s%d", i+1)
		o := workload.HoldOptions{
			Seed:     r.holderSeed(i),
			Name:     name,
			TTL:      oneOf(newRandom(r.seed, name), time.Second, 2500*time.Millisecond),
			Resource: resource,
			Sink:     ledger.Of(name),
		}
		all.Go(func() {
			failures[i] = r.cluster.holders[i].hold(ctx, o, func(ctx context.Context, o workload.HoldOptions) error {
				// The callback gets an error if a session still extends a lease that its holder has given up.
				return workload.HoldMany(ctx, o, keys, func(err error) { r.recordCheck(eventKeptKey, err) })
			})
		})
	}

	workload.Administer(ctx, workload.AdministerOptions{
		Seed:      ^r.seed, // differs from the seed in administer
		Name:      "admin2",
		Keys:      keys,
		Endpoints: r.endpoints,
		Now:       r.cluster.Now,
		Sink:      r.recorder,
	})
	all.Wait()
	return errors.Join(failures...)
}

// churn creates bursts of new keys, and deletes most of them again.
func (r *runner) churn(ctx context.Context) {
	workload.Churn(ctx, workload.ChurnOptions{
		Seed:      r.seed,
		Prefix:    churnPrefix + strings.Repeat("x", r.profile.keyPadding),
		Endpoints: r.endpoints,
		Now:       r.cluster.Now,
		Sink:      r.recorder,
	})
}

// writeLargeEntries adds traffic that is large enough to suffer from bad links. Twice a second, the leader proposes an
// entry of 2 KiB, which is lost on a link that drops large messages (an MTU fault). Once a minute, it proposes a burst
// that takes 10 s at minBandwidth, the bytes per second of the slowest link.
func (r *runner) writeLargeEntries(ctx context.Context) {
	const (
		interval     = 500 * time.Millisecond
		burstEvery   = 120 // intervals
		burstEntries = 8
	)
	for round := 0; wakeup.Sleep(ctx, interval); round++ {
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
func largeEntry(bytes int) []protocol.Mutation {
	release := protocol.Mutation{Op: lease.OpRelease, Key: strings.Repeat("x", lease.MaxKeyBytes), Owner: "nobody", Epoch: 1}
	return slices.Repeat([]protocol.Mutation{release}, bytes/lease.MaxKeyBytes)
}

// varySettings changes settings until ctx ends, sometimes to invalid values.
func (r *runner) varySettings(ctx context.Context) {
	random := newRandom(r.seed, "settings")
	standard := fsm.DefaultSettings()
	for wakeup.Sleep(ctx, upTo(random, 3*time.Second)) {
		changes := map[string]uint64{
			"history-operations": oneOf(random, 1, 10, 100, standard.HistoryOperations, standard.HistoryOperations),
			"max-ttl-ms":         oneOf(random, 3000, standard.MaxTTL), // holders stay below both
			"max-keys":           standard.MaxKeys,
			"max-sessions":       oneOf(random, 2, standard.MaxSessions, standard.MaxSessions),
		}
		if random.IntN(3) == 0 {
			// Set one value to 5. That is a valid, very low max-keys. For the two durations and the unknown name, the
			// cluster must reject the change.
			changes[oneOf(random, "max-keys", "max-ttl-ms", "retire-after-ms", "unknown")] = 5
		}

		// With a low max-keys, the leader deletes keys that have been free for fsm.MinIdle. No client has requested
		// those deletions, so the checks would report the keys as lost. So max-keys is lowered only early in the run,
		// well before any key is that old.
		if r.cluster.Now() > fsm.MinIdle/3 {
			changes["max-keys"] = standard.MaxKeys
		}
		timed, cancel := context.WithTimeout(ctx, time.Second)

		// The result does not matter. The checks compare the nodes with a replay of the log (see [model]), which
		// includes the change if it took effect.
		_, _ = oneOf(random, r.nodeClients...).ChangeSettings(timed, changes)
		cancel()
	}
}
