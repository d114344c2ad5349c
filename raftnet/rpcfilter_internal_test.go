package raftnet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/bubble"
	"github.com/leasenode/leasenode/raftnet/failover"
)

// inlet is a transport whose incoming requests come from the test.
type inlet struct {
	Transport
	in chan raft.RPC
}

func (i *inlet) Consumer() <-chan raft.RPC { return i.in }
func (i *inlet) Close() error              { return nil }

// withFilter runs a test on a filter. The test takes the place of raft.
func withFilter(t *testing.T, test func(t *testing.T, in chan raft.RPC, f *rpcFilter)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		in := make(chan raft.RPC)
		f := newRPCFilter(newAckTracker(&inlet{in: in}, stands, DefaultLimits().AppendBytes), 5)
		f.start(func(request any) any { return request }, func(rpc raft.RPC, _ *raft.InstallSnapshotRequest) { f.out <- rpc })
		test(t, in, f)
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	})
}

func inject(f *rpcFilter, forbidden func() string) <-chan string {
	result := make(chan string, 1)
	go func() { result <- f.injectTimeoutNow(raft.RPCHeader{}, forbidden) }()
	return result
}

// done answers a request in the place of raft.
func done(rpc raft.RPC) { rpc.Respond(&raft.AppendEntriesResponse{}, nil) }

func allowed() string { return "" }

// The conditions are checked only when raft has processed all earlier requests.
func TestInjectionIsCheckedAfterRaftHasDrained(t *testing.T) {
	withFilter(t, func(t *testing.T, in chan raft.RPC, f *rpcFilter) {
		busy, asked := true, false
		result := inject(f, func() string {
			asked = true
			if busy {
				t.Error("checked while raft was busy")
			}
			return "no"
		})
		drain := <-f.Consumer()
		if c, ok := drain.Command.(*raft.AppendEntriesRequest); !ok || c.Term != 0 || len(c.Entries) != 0 {
			t.Errorf("raft was given %+v first", drain.Command)
		}
		synctest.Wait()
		if asked {
			t.Error("checked before raft has answered")
		}
		busy = false
		drain.Respond(&raft.AppendEntriesResponse{}, nil)
		if reason := <-result; reason != "no" {
			t.Errorf("%q", reason)
		}
	})
}

// A vote request that is waiting when TimeoutNow would be injected goes first, and the
// conditions are checked again.
func TestWaitingRequestsGoBeforeAnInjection(t *testing.T) {
	withFilter(t, func(t *testing.T, in chan raft.RPC, f *rpcFilter) {
		voted := false
		result := inject(f, func() string {
			if !voted {
				return ""
			}
			return "it has voted"
		})
		drain := <-f.Consumer()
		go func() { in <- raft.RPC{Command: &raft.RequestVoteRequest{Term: 9}} }()
		synctest.Wait()
		drain.Respond(&raft.AppendEntriesResponse{}, nil)
		if vote, ok := (<-f.Consumer()).Command.(*raft.RequestVoteRequest); !ok || vote.Term != 9 {
			t.Error("the request did not come first")
		}
		voted = true
		again := <-f.Consumer()
		again.Respond(&raft.AppendEntriesResponse{}, nil)
		if reason := <-result; reason != "it has voted" {
			t.Errorf("%q", reason)
		}
	})
}

// If raft is busy for too long, nothing is injected: the conditions may have changed.
func TestNothingIsInjectedIntoABusyRaft(t *testing.T) {
	withFilter(t, func(t *testing.T, in chan raft.RPC, f *rpcFilter) {
		began := time.Now()
		if reason := <-inject(f, allowed); reason != "raft is busy" || time.Since(began) > time.Second {
			t.Errorf("raft takes nothing: %q after %v", reason, time.Since(began))
		}
		result := inject(f, allowed)
		<-f.Consumer() // and never answers
		if reason := <-result; reason != "raft is busy" {
			t.Errorf("raft does not answer: %q", reason)
		}
		result = inject(f, allowed)
		done(<-f.Consumer())
		if reason := <-result; reason != "raft is busy" {
			t.Errorf("raft does not take it: %q", reason)
		}
		go func() { in <- raft.RPC{Command: &raft.RequestVoteRequest{Term: 9}} }()
		if _, ok := (<-f.Consumer()).Command.(*raft.RequestVoteRequest); !ok {
			t.Error("another request than the one that came in is forwarded")
		}
	})
}

func TestTimeoutNowIsInjected(t *testing.T) {
	withFilter(t, func(t *testing.T, in chan raft.RPC, f *rpcFilter) {
		result := inject(f, allowed)
		done(<-f.Consumer())
		if _, ok := (<-f.Consumer()).Command.(*raft.TimeoutNowRequest); !ok {
			t.Error("raft has not received TimeoutNow")
		}
		if reason := <-result; reason != "" {
			t.Errorf("%q", reason)
		}
	})
}

func TestFilterObservesLeaderAndConfiguration(t *testing.T) {
	withFilter(t, func(t *testing.T, in chan raft.RPC, f *rpcFilter) {
		come := func(command any) {
			in <- raft.RPC{Command: command}
			<-f.Consumer()
		}
		id := func(id string) raft.RPCHeader { return raft.RPCHeader{ID: []byte(id)} }
		come(&raft.AppendEntriesRequest{RPCHeader: id("a"), Term: 3, Entries: []*raft.Log{{Index: 9}, {Index: 7, Type: raft.LogConfiguration}}})
		come(&raft.AppendEntriesRequest{RPCHeader: id("old"), Term: 2})
		if n := f.observed(); n.Leader != (failover.LeaderOfTerm{ID: "a", Term: 3}) || n.ConfigurationIndex != 7 {
			t.Errorf("%+v", n)
		}
		come(&raft.InstallSnapshotRequest{RPCHeader: id("b"), Term: 4})
		come(&raft.RequestVoteRequest{RPCHeader: id("c"), Term: 5})
		if n := f.observed(); n != (failover.Observed{Leader: failover.LeaderOfTerm{ID: "b", Term: 4}, ConfigurationIndex: 7}) {
			t.Errorf("%+v", n)
		}
	})
}

func TestLatencyLogReturnsTheP99(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := &latencyLog{LogStore: napping{}}
		if l.p99() != 0 {
			t.Error("before the first")
		}
		for i := range 1000 {
			if err := l.StoreLog(&raft.Log{Index: uint64(i)}); err != nil {
				t.Fatal(err)
			}
		}
		if got := l.p99(); got != 998*time.Millisecond {
			t.Errorf("%v", got)
		}
	})
}

// napping is a log whose writes take as many milliseconds as the index of the entry.
type napping struct{ raft.LogStore }

func (napping) StoreLogs(logs []*raft.Log) error {
	time.Sleep(time.Duration(logs[0].Index) * time.Millisecond)
	return nil
}
