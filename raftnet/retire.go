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
	// comes from [retirer.survey].
	keyCounts map[string]int
	throttle  scanThrottle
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
			r.throttle.reset()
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
	admitted := r.admitScan(q, int(r.cfg.FSM.Keys()))
	if !admitted {
		return nil
	}

	if err := r.retire(q, func(query.IdleKey) bool { return true }); err != nil {
		return err
	}
	r.nextSweep = now + min(settings.RetireIdle()/10, maxSweepInterval)
	return nil
}

// admitScan reports whether the throttle lets q scan keyCount keys in this round.
func (r *retirer) admitScan(q query.Idle, keyCount int) bool {
	r.throttle.earn(q, int(r.cfg.FSM.Keys())-r.cfg.FSM.EventLog().Held())
	return r.throttle.spend(q, keyCount)
}

// makeRoom retires the keys under prefix that have been free longest, if their number is near the limit.
//
// It scans twice, so that it need not keep all names in memory. The first scan collects only the times since
// which the keys are free. That gives a cutoff, and the second scan retires the keys up to it.
func (r *retirer) makeRoom(prefix string, limit uint64) error {
	q := query.Idle{Prefix: prefix, For: fsm.MinIdle}
	admitted := r.admitSurvey(q, limit)
	if !admitted {
		return nil
	}
	keyCount, freeSince, err := r.survey(q)
	if err != nil {
		return err
	}
	r.keyCounts[prefix] = keyCount

	count := min(excessKeys(keyCount, limit), len(freeSince))
	if count == 0 {
		return nil
	}
	return r.retire(q, newOldestKeys(freeSince, count).choose)
}

// excessKeys returns how many of keyCount keys should be retired. That is 0 unless they are near the limit.
func excessKeys(keyCount int, limit uint64) int {
	if float64(keyCount) <= retireAbove*float64(limit) {
		return 0
	}
	return keyCount - int(retireTo*float64(limit))
}

// admitSurvey decides by the last known number of keys whether to survey them in this round.
func (r *retirer) admitSurvey(q query.Idle, limit uint64) bool {
	keyCount, known := r.keyCounts[q.Prefix]
	if !known {
		return true // only a survey can count them
	}
	if excessKeys(keyCount, limit) == 0 {
		return false
	}
	return r.admitScan(q, keyCount)
}

// survey counts all keys under the prefix of q, and returns since when each idle one has been free.
func (r *retirer) survey(q query.Idle) (keyCount int, freeSince []lease.Instant, err error) {
	err = r.scan(q, func(page query.IdleView) error {
		keyCount += page.Examined
		for _, k := range page.Keys {
			freeSince = append(freeSince, k.Since)
		}
		return nil
	})
	return keyCount, freeSince, err
}

// oldestKeys chooses, during one scan, a number of keys that have been free longest.
//
// Many keys can become free at the same instant. For example, the three oldest of the times 1, 2, 2, 2, 3 are the key
// with the time 1, and only the first two with the time 2.
type oldestKeys struct {
	cutoff   lease.Instant
	tiesLeft int // how many more keys to choose at exactly the cutoff
}

func newOldestKeys(freeSince []lease.Instant, count int) *oldestKeys {
	slices.Sort(freeSince)
	cutoff := freeSince[count-1]
	return &oldestKeys{cutoff: cutoff, tiesLeft: count - slices.Index(freeSince, cutoff)}
}

func (o *oldestKeys) choose(k query.IdleKey) bool {
	if k.Since == o.cutoff {
		o.tiesLeft--
		return o.tiesLeft >= 0
	}
	return k.Since < o.cutoff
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
