package raftnet

import (
	"context"
	"slices"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file retires keys, which means that it deletes their records. A record outlives its lease, so without
// that a cluster would fill up with keys that nobody uses. A key is "free" while it has no lease. The leader
// retires free keys for two reasons:
//
//   - A key has been free for longer than the cluster setting retire-after-ms. See retireByAge.
//   - The number of keys is near a limit: the setting max-keys, or the quota of a prefix. See retire_capacity.go.
//
// Both find their keys with a scan, which reads the pages of a [query.Idle]: the keys that have long been free.

const (
	// Two scans by age are a tenth of retire-after-ms apart, but at most maxAgeScanInterval.
	maxAgeScanInterval = time.Hour
	// retirePause is the delay between the pages of a scan, which limits CPU usage.
	retirePause = 20 * time.Millisecond
)

// retirer chooses the keys to retire, in periodic rounds, and proposes their retirement. The state machine
// makes the final decision, because a key may be used again after it is chosen.
type retirer struct {
	*replica
	propose func(context.Context, []protocol.Mutation) ([]protocol.Outcome, error) // [Node.Propose]
	// clockAdvanced is signaled when a test clock has moved.
	clockAdvanced chan struct{}
	// nextAgeScan is when retireByAge is next due, on the monotonic clock. 0 means immediately.
	nextAgeScan time.Duration
	keyCounts   keyCounts
	throttle    scanThrottle
}

func (r *retirer) run() {
	for {
		select {
		case <-r.ctx.Done():
			return
		case <-time.After(r.cfg.Tuning.RetireInterval):
		case <-r.clockAdvanced:
			r.nextAgeScan = 0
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

// round retires the keys that have been free for too long, and then makes room under each key quota and
// under max-keys.
func (r *retirer) round() error {
	settings, ok := r.cfg.FSM.Settings()
	if !ok {
		return nil
	}
	if err := r.retireByAge(settings); err != nil {
		return err
	}
	return r.makeRoomUnderLimits(settings)
}

// retireByAge retires all keys that have been free for retire-after-ms, if that is due.
func (r *retirer) retireByAge(settings fsm.Settings) error {
	now := r.cfg.Clock.Monotonic()
	if settings.RetireAfter == 0 || now < r.nextAgeScan {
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
	r.nextAgeScan = now + min(settings.RetireIdle()/10, maxAgeScanInterval)
	return nil
}

// admitScan decides whether q may scan keyCount keys in this round. While few keys are free, a scan is mostly wasted,
// so the [scanThrottle] skips rounds.
func (r *retirer) admitScan(q query.Idle, keyCount int) bool {
	freeKeys := int(r.cfg.FSM.Keys()) - r.cfg.FSM.EventLog().Held()
	r.throttle.earn(q, freeKeys)
	return r.throttle.spend(q, keyCount)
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
	outcomes, err := r.propose(r.ctx, protocol.RetireMutations(lease.RetireRequest{Keys: keys, Mode: protocol.RetireIdle}))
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
