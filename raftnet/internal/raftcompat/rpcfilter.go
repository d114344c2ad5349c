package raftcompat

import (
	"context"
	"sync"

	"github.com/hashicorp/raft"
)

// rpcFilter wraps raft's transport. All incoming requests pass through it.
//
// One goroutine, pumpLoop, takes the requests from the network, rewrites them and passes them to raft.
// Between two requests it runs tasks, which can therefore talk to raft without another request interfering.
type rpcFilter struct {
	Transport
	out     chan raft.RPC                                // raft's main loop receives from it
	tasks   chan func()                                  // see [rpcFilter.exclusively]
	rewrite func(request any) any                        // returns the request that raft gets instead
	receive func(raft.RPC, *raft.InstallSnapshotRequest) // handles a snapshot instead of raft

	stop    chan struct{}
	closing sync.Once
	wg      sync.WaitGroup
}

// newRPCFilter returns a filter that forwards nothing yet.
func newRPCFilter(t Transport) *rpcFilter {
	return &rpcFilter{Transport: t, out: make(chan raft.RPC), tasks: make(chan func()), stop: make(chan struct{})}
}

// start begins passing each request to raft, as changed by rewrite(). A snapshot goes to receive() instead, on a
// goroutine of its own.
func (f *rpcFilter) start(rewrite func(request any) any, receive func(raft.RPC, *raft.InstallSnapshotRequest)) {
	f.rewrite = rewrite
	f.receive = receive
	f.wg.Go(f.pumpLoop)
}

// Consumer implements raft.Transport.
func (f *rpcFilter) Consumer() <-chan raft.RPC { return f.out }

// stopForwarding stops passing requests to raft, but leaves the transport open. If a task calls it, nothing is
// forwarded after that task. It is idempotent.
func (f *rpcFilter) stopForwarding() { f.closing.Do(func() { close(f.stop) }) }

// Close stops the filter and closes the transport. It is idempotent.
func (f *rpcFilter) Close() error {
	f.stopForwarding()
	defer f.wg.Wait() // closing the transport ends the transfers of snapshots
	return f.Transport.Close()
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
	in := f.Transport.Consumer()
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
	if request, ok := rpc.Command.(*raft.InstallSnapshotRequest); ok {
		f.wg.Go(func() { f.receive(rpc, request) })
		return
	}
	rpc.Command = f.rewrite(rpc.Command)
	select {
	case f.out <- rpc:
	case <-f.stop:
	}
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

// drain returns true when raft has processed all earlier requests, and false if ctx is done first. raft
// processes them in order, so it is enough to send one more, and wait for the response. That request has term 0, so
// raft rejects it without any effect.
func (f *rpcFilter) drain(ctx context.Context) bool {
	response := make(chan raft.RPCResponse, 1)
	select {
	case f.out <- raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: localHeader()}, RespChan: response}:
		<-response
		return true
	case <-ctx.Done():
		return false
	}
}

// localHeader is the header of a request that a node passes to its own raft.
func localHeader() raft.RPCHeader { return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax} }
