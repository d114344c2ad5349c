package raftnet

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file retires keys, which means that it deletes their records. A record outlives its lease, so without
// that a cluster would fill up with keys that nobody uses. A key is "free" while it has no lease. The leader
// retires free keys for two reasons:
//
//   - A key has been free for longer than the cluster setting retire-after-ms. See sweep.
//   - The number of keys is near a limit: the setting max-keys, or the quota of a prefix. See makeRoom.

const (
	// When keys exceed retireAbove of a limit, the leader retires the oldest, down to retireTo. The
	// rest of the limit is room for the keys that arrive meanwhile.
	retireAbove = 0.75
	retireTo    = 0.65
	// Two sweeps are a tenth of retire-after-ms apart, but at most maxSweepInterval.
	maxSweepInterval = time.Hour
	// retirePause is the delay between the pages of a scan, which limits CPU usage.
	retirePause = 20 * time.Millisecond
	// creditPerFreeKey is the credit that each free key earns per round; see payForScan.
	creditPerFreeKey = 100
)

// retirer chooses the keys to retire, in periodic rounds, and proposes their retirement. The state machine
// makes the final decision, because a key may be used again after it is chosen.
type retirer struct {
	*replica
	propose func(context.Context, []lease.Mutation) ([]lease.Outcome, error) // [Node.Propose]
	// clockAdvanced is signaled when a test clock has moved.
	clockAdvanced chan struct{}
	// nextSweep is when the next sweep is due, on the monotonic clock. 0 means immediately.
	nextSweep time.Duration
	// keyCounts is the last known number of keys under each prefix. After a restart, the state machine has no count
	// for a prefix until a client adds a key there, which is too late to make room. Until then, the number
	// comes from a scan by makeRoom.
	keyCounts map[string]int
	// credit is what each postponed scan has saved up, by its query; see payForScan.
	credit map[query.Idle]int
}

func (r *retirer) run() {
	for {
		select {
		case <-r.ctx.Done():
			return
		case <-time.After(r.cfg.Tuning.RetireInterval):
		case <-r.clockAdvanced:
			r.nextSweep = 0
		}

		if _, restoring := r.cfg.FSM.Restoring(); restoring || !r.IsLeader() {
			clear(r.keyCounts)
			clear(r.credit)
			continue
		}
		if err := r.round(); err != nil && r.ctx.Err() == nil {
			r.cfg.Logger.Warn("failed to retire idle keys; will retry", "error", err)
		}
	}
}

// round retires the keys that have been idle for too long, and then makes room under each key quota and
// under max-keys.
func (r *retirer) round() error {
	cfg := &r.cfg
	settings, ok := cfg.FSM.Settings()
	if !ok {
		return nil
	}
	if err := r.sweep(settings); err != nil {
		return err
	}
	if cfg.KeyQuotas != nil {
		maps.Copy(r.keyCounts, cfg.FSM.QuotaKeys())
		for _, q := range cfg.KeyQuotas() {
			if err := r.makeRoom(q.Prefix, q.Keys); err != nil {
				return err
			}
		}
	}
	const allKeys = "" // the prefix of every key
	r.keyCounts[allKeys] = int(cfg.FSM.Keys())
	return r.makeRoom(allKeys, settings.MaxKeys)
}

// sweep retires all keys that have been free for retire-after-ms, if a sweep is due.
func (r *retirer) sweep(settings fsm.Settings) error {
	now := r.cfg.Clock.Monotonic()
	if settings.RetireAfter == 0 || now < r.nextSweep {
		return nil
	}
	q := query.Idle{For: settings.RetireIdle()}
	if paid := r.payForScan(q, int(r.cfg.FSM.Keys())); !paid {
		return nil
	}

	if err := r.retire(q, func(query.IdleKey) bool { return true }); err != nil {
		return err
	}
	r.nextSweep = now + min(settings.RetireIdle()/10, maxSweepInterval)
	return nil
}

// payForScan adds this round's credit for q. If the total covers a scan of keyCount keys, it spends the
// credit and returns true.
//
// A scan examines held keys too, so it is wasted if few keys are free. It therefore costs one credit per key.
// For example, with 3,000 keys of which one is free, a round earns 100, and only every 30th round scans. With
// 30 free keys, every round does.
func (r *retirer) payForScan(q query.Idle, keyCount int) bool {
	free := int(r.cfg.FSM.Keys()) - r.cfg.FSM.EventLog().Held()
	r.credit[q] += creditPerFreeKey * max(1, free)
	if r.credit[q] < keyCount {
		return false
	}
	delete(r.credit, q)
	return true
}

// makeRoom retires the keys under prefix that have been free longest, if their number is near the limit.
//
// It scans twice, so that it need not keep all names in memory. The first scan collects only the times since
// which the keys are free. That gives a cutoff, and the second scan retires the keys up to it.
func (r *retirer) makeRoom(prefix string, limit uint64) error {
	nearLimit := func(keyCount int) bool { return float64(keyCount) > retireAbove*float64(limit) }
	q := query.Idle{Prefix: prefix, For: fsm.MinIdle}
	if keyCount, known := r.keyCounts[prefix]; known {
		if !nearLimit(keyCount) {
			return nil
		}
		if paid := r.payForScan(q, keyCount); !paid {
			return nil
		}
	}

	var keyCount int
	var freeSince []lease.Instant
	err := r.scan(q, func(page query.IdleView) error {
		keyCount += page.Examined
		for _, k := range page.Keys {
			freeSince = append(freeSince, k.Since)
		}
		return nil
	})
	if err != nil {
		return err
	}

	r.keyCounts[prefix] = keyCount
	if !nearLimit(keyCount) || len(freeSince) == 0 {
		return nil
	}
	excess := keyCount - int(retireTo*float64(limit))
	return r.retire(q, oldestFilter(freeSince, min(excess, len(freeSince))))
}

// oldestFilter returns a filter, for one scan, that chooses the n keys that have been free longest.
//
// Many keys can become free at the same instant. For example, with the times 1, 2, 2, 2, 3 and n = 3, the
// filter chooses the key with the time 1, and only the first two with the time 2.
func oldestFilter(freeSince []lease.Instant, n int) func(query.IdleKey) bool {
	slices.Sort(freeSince)
	cutoff := freeSince[n-1]
	ties := n - slices.Index(freeSince, cutoff) // how many keys to choose at exactly the cutoff
	return func(k query.IdleKey) bool {
		if k.Since == cutoff {
			ties--
			return ties >= 0
		}
		return k.Since < cutoff
	}
}

// retire proposes retiring the chosen keys among the results of q.
func (r *retirer) retire(q query.Idle, choose func(query.IdleKey) bool) error {
	return r.scan(q, func(page query.IdleView) error {
		var keys []string
		for _, k := range page.Keys {
			if choose(k) {
				keys = append(keys, k.Key)
			}
		}
		for batch := range slices.Chunk(keys, r.cfg.Tuning.RetireKeys) {
			if err := r.retireKeys(batch); err != nil {
				return err
			}
		}
		return nil
	})
}

// scan calls visit with each page of q.
func (r *retirer) scan(q query.Idle, visit func(query.IdleView) error) error {
	q.MaxExamined = r.cfg.Tuning.RetireExamined
	for {
		var isLeader bool
		q.Now, isLeader = r.Reading()
		if !isLeader {
			return r.notLeader()
		}

		page, err := r.cfg.FSM.Idle(q)
		if err != nil {
			return err
		}
		if err := visit(page); err != nil {
			return err
		}
		if !page.More {
			return nil
		}

		q.After = page.Next
		select {
		case <-r.ctx.Done():
			return r.ctx.Err()
		case <-time.After(retirePause):
		}
	}
}

// retireKeys proposes retiring keys. It fails if the proposal may not have been committed. That the state
// machine rejects a key, for example because it is in use again, is no error.
func (r *retirer) retireKeys(keys []string) error {
	outcomes, err := r.propose(r.ctx, lease.RetireRequest{Keys: keys, Mode: lease.RetireIdle}.Mutations())
	for _, o := range outcomes {
		if o.Err == nil && o.Result.Changed {
			r.cfg.Metrics.retired.Inc()
		}
		if code := lease.CodeOf(o.Err); code == lease.CodeUnavailable || code == lease.CodeOutcomeUnknown {
			err = o.Err
		}
	}
	return err
}
