package raftnet

import (
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

const (
	// A leader looks for idle keys every tenth of retire-after, and at least every maxRetireInterval.
	maxRetireInterval = time.Hour
	// retirePause is the delay between pages, which limits CPU usage.
	retirePause = 20 * time.Millisecond
)

// retireLoop runs on the leader and retires keys that have been idle for retire-after-ms. The state
// machine makes the final decision, because a key may be used again after this loop reads it.
func (n *Node) retireLoop() {
	var next time.Duration // time of the next scan
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-time.After(n.cfg.Tuning.MaintenanceInterval):
		case <-n.clockAdvanced:
			next = 0
		}
		settings, ok := n.cfg.FSM.Settings()
		if now := n.cfg.Clock.Monotonic(); ok && settings.RetireAfter > 0 && now >= next && n.IsLeader() {
			n.retireIdle(settings)
			next = now + min(settings.RetireIdle()/10, maxRetireInterval)
		}

	}
}

// retireIdle scans all keys once.
func (n *Node) retireIdle(settings fsm.Settings) {
	q := query.Idle{For: settings.RetireIdle(), Limit: n.cfg.Tuning.RetireKeys, MaxExamined: n.cfg.Tuning.RetireExamined}
	for {
		now, isLeader := n.Reading()
		if !isLeader {
			return
		}
		q.Now = now
		page, err := n.cfg.FSM.Idle(q)
		if err != nil {
			return // the node is about to stop
		}
		if retired, err := n.retire(page.Keys); err != nil {
			n.cfg.Logger.Warn("failed to retire idle keys; will retry", "error", err)
			return
		} else if retired > 0 {
			n.cfg.Metrics.retired.Add(float64(retired))
		}
		if !page.More {
			return
		}
		q.After = page.Next
		select {
		case <-n.ctx.Done():
			return
		case <-time.After(retirePause):
		}
	}
}

// retire proposes retiring keys and returns the number retired.
func (n *Node) retire(keys []string) (int, error) {
	mutations := lease.RetireRequest{Keys: keys, Mode: lease.RetireIdle}.Mutations()
	outcomes, err := n.Propose(n.ctx, mutations)
	retired := 0
	for _, o := range outcomes {
		if o.Err == nil && o.Result.Changed {
			retired++
		}
		if code := lease.CodeOf(o.Err); code == lease.CodeUnavailable || code == lease.CodeOutcomeUnknown {
			err = o.Err
		}
	}
	return retired, err
}
