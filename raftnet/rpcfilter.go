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
	out     chan raft.RPC
	tasks   chan func()
	rewrite func(request any) any
	receive func(raft.RPC, *raft.InstallSnapshotRequest)

	stop    chan struct{}
	closing sync.Once
	joined  sync.WaitGroup

	mu   sync.Mutex
	last failover.Observed
}

// injection is a TimeoutNow request for this node's raft.
type injection struct {
	from raft.RPCHeader
	// forbidden returns the reason why that must not be done, "" if it can be done.
	forbidden func() string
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
	return &rpcFilter{ackTracker: acks, out: make(chan raft.RPC), tasks: make(chan func()), stop: make(chan struct{}), last: failover.Observed{ConfigurationIndex: members}}
}

// start begins to forward requests, each as rewrite returns it. Snapshots go to receive instead,
// each on its own goroutine.
func (f *rpcFilter) start(rewrite func(request any) any, receive func(raft.RPC, *raft.InstallSnapshotRequest)) {
	f.rewrite, f.receive = rewrite, receive
	f.joined.Go(f.pumpLoop)
}

// Consumer implements raft.Transport.
func (f *rpcFilter) Consumer() <-chan raft.RPC { return f.out }

// halt stops the filter. If a task calls it, nothing is forwarded after that task. Idempotent.
func (f *rpcFilter) halt() { f.closing.Do(func() { close(f.stop) }) }

// Close stops the filter and closes the transport. Idempotent.
func (f *rpcFilter) Close() error {
	f.halt()
	defer f.joined.Wait() // closing the transport ends the transfers of snapshots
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
	reason := "this node is stopping"
	_ = f.exclusively(func() error {
		reason = f.inject(f.ackTracker.Consumer(), injection{from: from, forbidden: forbidden})
		return nil
	})
	return reason
}

// exclusively runs task while no incoming requests are forwarded.
func (f *rpcFilter) exclusively(task func() error) error {
	result := make(chan error, 1)
	select {
	case f.tasks <- func() { result <- task() }:
		return <-result
	case <-f.stop:
		return raft.ErrRaftShutdown
	}
}

// call passes a request to raft and returns the response. raft responds to every request that it takes.
func (f *rpcFilter) call(rpc raft.RPC) raft.RPCResponse {
	response := make(chan raft.RPCResponse, 1)
	rpc.RespChan = response
	select {
	case f.out <- rpc:
		return <-response
	case <-f.stop:
		return raft.RPCResponse{Error: raft.ErrRaftShutdown}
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
		case task := <-f.tasks:
			task()
			select {
			case <-f.stop: // takes priority over pending requests
				return
			default:
			}
		}
	}
}

func (f *rpcFilter) forward(rpc raft.RPC) {
	f.observe(rpc)
	if request, ok := rpc.Command.(*raft.InstallSnapshotRequest); ok {
		f.joined.Go(func() { f.receive(rpc, request) })
		return
	}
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
