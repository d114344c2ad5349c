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
	// retirePause is the pause between pages, which leaves the processor to others.
	retirePause = 20 * time.Millisecond
)

// retireLoop retires, while this node is the leader, the keys that have been idle for the setting
// retire-after-ms. Which keys these are
// is decided when the entry is applied: what this loop reads may have changed by then.
func (n *Node) retireLoop() {
	var next time.Duration // when to look again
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

// retireIdle goes through all keys once.
func (n *Node) retireIdle(settings fsm.Settings) {
	q := query.Idle{For: settings.RetireIdle(), Limit: n.cfg.Tuning.RetireKeys, MaxExamined: n.cfg.Tuning.RetireExamined}
	for {
		now, leads := n.Reading()
		if !leads {
			return
		}
		q.Now = now
		page, err := n.cfg.FSM.Idle(q)
		if err != nil {
			return // the node is about to stop
		}
		if retired, err := n.retire(page.Keys); err != nil {
			n.cfg.Logger.Warn("cannot retire keys that nobody uses; retrying later", "error", err)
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

// retire proposes to retire keys, and returns how many were.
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
