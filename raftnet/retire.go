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

const (
	// When keys exceed retireAbove of a limit, the leader retires the oldest, down to retireTo. The
	// rest of the limit is room for the keys that arrive meanwhile.
	retireAbove = 0.75
	retireTo    = 0.65
	// A leader applies retire-after-ms every tenth of it, and at least every maxSweepInterval.
	maxSweepInterval = time.Hour
	// retirePause is the delay between pages, which limits CPU usage.
	retirePause = 20 * time.Millisecond
	// scanCredit is how many keys a scan may examine per round, on average, for each free key.
	scanCredit = 100
)

// retirer chooses the keys that a leader retires: those that have been free for retire-after-ms and,
// near max-keys or a key quota, those that have been free longest. The state machine makes the final
// decision, because a key may be used again after it is chosen.
//
// Retiring a key deletes its record. Finding the keys takes a scan, which is wasted if nearly all keys are
// held. So a scan must be paid for with credit, which grows in each round with the number of free keys.
type retirer struct {
	*replica
	propose func(context.Context, []lease.Mutation) ([]lease.Outcome, error) // [Node.Propose]
	// clockAdvanced is signaled when a test clock has moved.
	clockAdvanced chan struct{}
	// nextSweep is when retire-after-ms is applied next.
	nextSweep time.Duration
	// keys is the last known number of keys by prefix. The state machine counts a prefix only from
	// the first new key after a restart or snapshot restore, which must already find room.
	keys map[string]int
	// credit is the number of keys that each postponed scan may examine so far.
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
			clear(r.keys)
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
		maps.Copy(r.keys, cfg.FSM.QuotaKeys())
		for _, q := range cfg.KeyQuotas() {
			if err := r.makeRoom(q.Prefix, q.Keys); err != nil {
				return err
			}
		}
	}
	r.keys[""] = int(cfg.FSM.Keys())
	return r.makeRoom("", settings.MaxKeys)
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

// payForScan adds this round's credit for q. If the total covers a scan of that many keys, it spends the
// credit and returns true.
func (r *retirer) payForScan(q query.Idle, keys int) bool {
	free := int(r.cfg.FSM.Keys()) - r.cfg.FSM.EventLog().Held()
	r.credit[q] += scanCredit * max(1, free)
	if r.credit[q] < keys {
		return false
	}
	delete(r.credit, q)
	return true
}

// makeRoom retires the keys under prefix that have been free longest, if they are near the limit. It
// scans twice, so that it keeps only 8 bytes for each key in memory.
func (r *retirer) makeRoom(prefix string, limit uint64) error {
	nearLimit := func(keys int) bool { return float64(keys) > retireAbove*float64(limit) }
	q := query.Idle{Prefix: prefix, For: fsm.MinIdle}
	if keys, known := r.keys[prefix]; known {
		if !nearLimit(keys) {
			return nil
		}
		if paid := r.payForScan(q, keys); !paid {
			return nil
		}
	}

	var keys int
	var ends []lease.Instant
	err := r.scan(q, func(page query.IdleView) error {
		keys += page.Examined
		for _, k := range page.Keys {
			ends = append(ends, k.Since)
		}
		return nil
	})
	if err != nil {
		return err
	}

	r.keys[prefix] = keys
	if !nearLimit(keys) || len(ends) == 0 {
		return nil
	}
	excess := keys - int(retireTo*float64(limit))
	return r.retire(q, oldest(ends, min(excess, len(ends))))
}

// oldest returns a function that chooses the keys with the n earliest of ends. It counts ties,
// because many keys can become free in one entry.
func oldest(ends []lease.Instant, n int) func(query.IdleKey) bool {
	slices.Sort(ends)
	last := ends[n-1]
	ties := n - slices.Index(ends, last)
	return func(k query.IdleKey) bool {
		if k.Since == last {
			ties--
			return ties >= 0
		}
		return k.Since < last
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
		if err := visit(page); err != nil || !page.More {
			return err
		}

		q.After = page.Next
		select {
		case <-r.ctx.Done():
			return r.ctx.Err()
		case <-time.After(retirePause):
		}
	}
}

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
