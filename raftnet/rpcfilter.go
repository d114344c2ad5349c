package raftnet

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/raftnet/failover"
)

// rpcFilter wraps raft's transport. All incoming requests pass through it. It records which
// leader they name, and can inject a TimeoutNow request from this node.
type rpcFilter struct {
	*ackTracker
	out        chan raft.RPC
	injections chan injection
	rewrite    func(request any) any

	stop    chan struct{}
	closing sync.Once
	joined  sync.WaitGroup

	mu   sync.Mutex
	last failover.Observed
}

// injection asks pumpLoop to pass a TimeoutNow request to raft.
type injection struct {
	from raft.RPCHeader
	// forbidden returns the reason why that must not be done, "" if it can be done.
	forbidden func() string
	result    chan string // buffered
}

const (
	// injectTimeout bounds the wait for raft's main loop.
	injectTimeout = 50 * time.Millisecond
	// injectTries bounds how often an injection starts over because another request came in.
	injectTries = 10
)

// newRPCFilter returns a filter that forwards nothing yet. members is the index of the last entry in
// the log: entries up to it may change the members without being committed.
func newRPCFilter(acks *ackTracker, members uint64) *rpcFilter {
	return &rpcFilter{ackTracker: acks, out: make(chan raft.RPC), injections: make(chan injection), stop: make(chan struct{}), last: failover.Observed{ConfigurationIndex: members}}
}

// start begins to forward requests, each as rewrite returns it.
func (f *rpcFilter) start(rewrite func(request any) any) {
	f.rewrite = rewrite
	f.joined.Go(f.pumpLoop)
}

// Consumer implements raft.Transport.
func (f *rpcFilter) Consumer() <-chan raft.RPC { return f.out }

// Close stops the filter and closes the transport. Idempotent.
func (f *rpcFilter) Close() error {
	f.closing.Do(func() { close(f.stop) })
	f.joined.Wait()
	return f.ackTracker.Close()
}

// observed returns what the incoming requests have shown.
func (f *rpcFilter) observed() failover.Observed {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.last
}

// injectTimeoutNow makes raft start an election at once, without a pre-vote, unless forbidden
// returns a reason. It returns "" if raft has received the request, or else the reason why not.
func (f *rpcFilter) injectTimeoutNow(from raft.RPCHeader, forbidden func() string) string {
	o := injection{from: from, forbidden: forbidden, result: make(chan string, 1)}
	select {
	case f.injections <- o:
		return <-o.result
	case <-f.stop:
		return "this node is stopping"
	}
}

func (f *rpcFilter) pumpLoop() {
	in := f.ackTracker.Consumer()
	for {
		select {
		case <-f.stop:
			return
		case rpc := <-in:
			f.forward(rpc)
		case o := <-f.injections:
			o.result <- f.inject(in, o)
		}
	}
}

func (f *rpcFilter) forward(rpc raft.RPC) {
	f.observe(rpc)
	rpc.Command = f.rewrite(rpc.Command)
	select {
	case f.out <- rpc:
	case <-f.stop:
	}
}

func (f *rpcFilter) observe(rpc raft.RPC) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch c := rpc.Command.(type) {
	case *raft.AppendEntriesRequest:
		f.leaderLocked(failover.LeaderOfTerm{ID: string(c.ID), Term: c.Term})
		for _, e := range c.Entries {
			if e.Type == raft.LogConfiguration {
				f.last.ConfigurationIndex = max(f.last.ConfigurationIndex, e.Index)
			}
		}
	case *raft.InstallSnapshotRequest:
		f.leaderLocked(failover.LeaderOfTerm{ID: string(c.ID), Term: c.Term})
	}
}

func (f *rpcFilter) leaderLocked(l failover.LeaderOfTerm) {
	if l.Term >= f.last.Leader.Term {
		f.last.Leader = l
	}
}

// inject is the only place that sends TimeoutNow to this node's raft. raft starts an election
// in any state, even if it has just voted for another node. So the conditions are checked when
// raft has processed all earlier requests, votes above all, and nothing is forwarded between
// the check and the injection.
func (f *rpcFilter) inject(in <-chan raft.RPC, o injection) string {
	timeout := time.NewTimer(injectTimeout)
	defer timeout.Stop()
	for range injectTries {
		if f.forwardPending(in) {
			continue
		}
		if reason := f.drain(o.from, timeout.C); reason != "" {
			return reason
		}
		if reason := o.forbidden(); reason != "" {
			return reason
		}
		if f.forwardPending(in) {
			continue
		}
		now := raft.RPC{Command: &raft.TimeoutNowRequest{RPCHeader: o.from}, RespChan: make(chan raft.RPCResponse, 1)}
		select {
		case f.out <- now:
			return ""
		case <-timeout.C:
			return "raft is busy"
		case <-f.stop:
			return "this node is stopping"
		}
	}
	return "too many requests come in"
}

// forwardPending forwards one waiting request, and reports whether there was one.
func (f *rpcFilter) forwardPending(in <-chan raft.RPC) bool {
	select {
	case rpc := <-in:
		f.forward(rpc)
		return true
	default:
		return false
	}
}

// drain returns "" when raft has processed all earlier requests, or else the reason why not.
// raft processes them in order, so it sends a request of term 0, which has no effect, and waits
// for the answer.
func (f *rpcFilter) drain(from raft.RPCHeader, timeout <-chan time.Time) string {
	answered := make(chan raft.RPCResponse, 1)
	select {
	case f.out <- raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: from}, RespChan: answered}:
	case <-timeout:
		return "raft is busy"
	case <-f.stop:
		return "this node is stopping"
	}
	select {
	case <-answered:
		return ""
	case <-timeout:
		return "raft is busy"
	case <-f.stop:
		return "this node is stopping"
	}
}
