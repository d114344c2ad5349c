package raftcompat

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
)

// fakeInbound is a transport whose incoming requests come from the test.
type fakeInbound struct {
	Transport
	in chan raft.RPC
}

func (i *fakeInbound) Consumer() <-chan raft.RPC { return i.in }
func (i *fakeInbound) Close() error              { return nil }

// withFilter runs a test on a filter. The test takes the place of raft.
func withFilter(t *testing.T, test func(t *testing.T, in chan raft.RPC, f *rpcFilter)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		in := make(chan raft.RPC)
		f := newRPCFilter(&fakeInbound{in: in})
		keepRequest := func(request any) any { return request }
		forwardSnapshot := func(rpc raft.RPC, _ *raft.InstallSnapshotRequest) { f.out <- rpc }
		f.start(keepRequest, forwardSnapshot)
		test(t, in, f)
		assert.NoError(t, f.Close())
	})
}

// inject asks the filter, in the background, to give raft a TimeoutNow, which starts an election. The filter first
// sends a "drain": an empty request, whose response proves that raft has processed all earlier ones. Then it calls
// allowed. The result is whether TimeoutNow was injected.
func inject(f *rpcFilter, allowed func() bool) <-chan bool {
	result := make(chan bool, 1)
	go func() { result <- f.injectTimeoutNow(context.Background(), 0, allowed) }()
	return result
}

// The conditions are checked only when raft has processed all earlier requests.
func TestInjectionIsCheckedAfterRaftHasDrained(t *testing.T) {
	withFilter(t, func(t *testing.T, in chan raft.RPC, f *rpcFilter) {
		busy, checked := true, false
		result := inject(f, func() bool {
			checked = true
			if busy {
				t.Error("checked while raft was busy")
			}
			return false
		})
		drain := <-f.Consumer()
		request, ok := drain.Command.(*raft.AppendEntriesRequest)
		if assert.True(t, ok, "the drain is a %T, want AppendEntries", drain.Command) {
			assert.Zero(t, request.Term)
			assert.Empty(t, request.Entries)
		}
		synctest.Wait()
		if checked {
			t.Error("checked before raft responded")
		}
		busy = false
		drain.Respond(&raft.AppendEntriesResponse{}, nil)
		if <-result {
			t.Error("TimeoutNow was injected")
		}
	})
}

// A vote request that is waiting when TimeoutNow would be injected goes first, and the
// conditions are checked again.
func TestWaitingRequestsGoBeforeAnInjection(t *testing.T) {
	withFilter(t, func(t *testing.T, in chan raft.RPC, f *rpcFilter) {
		voted := false
		result := inject(f, func() bool {
			return !voted
		})
		drain := <-f.Consumer()
		go func() { in <- raft.RPC{Command: &raft.RequestVoteRequest{Term: 9}} }()
		synctest.Wait()
		drain.Respond(&raft.AppendEntriesResponse{}, nil)
		if vote, ok := (<-f.Consumer()).Command.(*raft.RequestVoteRequest); !ok || vote.Term != 9 {
			t.Error("the request did not come first")
		}
		voted = true
		secondDrain := <-f.Consumer()
		secondDrain.Respond(&raft.AppendEntriesResponse{}, nil)
		if <-result {
			t.Error("TimeoutNow was injected")
		}
	})
}
