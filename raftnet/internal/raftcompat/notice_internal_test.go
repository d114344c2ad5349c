package raftcompat

import (
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// No simulated time passes in this test, so no timer of raft can deliver the commit index.
func TestFollowerLearnsOfACommitAtOnce(t *testing.T) {
	withLeader(t, func(t *testing.T, leader, follower gatedNode) {
		for i := range uint64(3) {
			future := leader.Apply(nil, 0)
			synctest.Wait()
			require.Equal(t, commandIndex+i, follower.durable())
			require.Less(t, follower.CommitIndex(), commandIndex+i, "while the leader writes")

			leader.disk.result <- nil
			require.NoError(t, future.Error())
			synctest.Wait()
			require.Equal(t, commandIndex+i, follower.delivered.Load())
			time.Sleep(time.Duration(1+i*i) * 70 * time.Millisecond) // until raft's own notice is held back
		}
	})
}

// noticeRig plays raft's part toward a notifier, as the leader of term 7.
type noticeRig struct {
	Transport
	*testing.T
	notifier *commitNotifier
	acks     *AckTracker
	last     uint64

	mu      sync.Mutex
	notices []uint64 // the commit indexes of the notices that have reached the network
	err     error
	gate    chan struct{} // if set, notices wait for it
}

const repeatAfter = time.Second

func withNotifier(t *testing.T, test func(r *noticeRig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &noticeRig{T: t}
		r.acks = newAckTracker(r)
		r.notifier = newCommitNotifier(r.acks, r, repeatAfter)
		r.notifier.start()
		defer r.notifier.stop()
		test(r)
	})
}

func (r *noticeRig) AppendEntries(_ raft.ServerID, _ raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	*resp = raft.AppendEntriesResponse{Term: args.Term, Success: true}
	if len(args.Entries) > 0 {
		return nil
	}
	r.mu.Lock()
	r.notices = append(r.notices, args.LeaderCommitIndex)
	err, gate := r.err, r.gate
	r.mu.Unlock()
	if gate != nil {
		<-gate
	}
	return err
}

// sent returns the notices since the last call.
func (r *noticeRig) sent() []uint64 {
	synctest.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	notices := r.notices
	r.notices = nil
	return notices
}

func (r *noticeRig) store() *raft.Log {
	r.last++
	r.notifier.appending(r.last)
	return &raft.Log{Index: r.last, Term: 7}
}

func (r *noticeRig) replicate(id raft.ServerID, entry *raft.Log) {
	args := &raft.AppendEntriesRequest{Term: 7, PrevLogEntry: entry.Index - 1, LeaderCommitIndex: entry.Index - 1, Entries: []*raft.Log{entry}}
	require.NoError(r, r.notifier.AppendEntries(id, "", args, &raft.AppendEntriesResponse{}))
}

// commit takes an entry from the log to the state machine.
func (r *noticeRig) commit() {
	entry := r.store()
	r.replicate("b", entry)
	r.notifier.applying(entry)
}

// timer sends the notice of raft's timer, and returns how long the call took.
func (r *noticeRig) timer(args raft.AppendEntriesRequest) time.Duration {
	began := time.Now()
	var resp raft.AppendEntriesResponse
	if err := r.notifier.AppendEntries("b", "", &args, &resp); err != nil || !resp.Success || resp.Term != args.Term {
		r.Errorf("AppendEntries() = %+v, %v; want success", resp, err)
	}
	return time.Since(began)
}

func TestNoticeFollowsTheLaterOfCommitAndResponse(t *testing.T) {
	withNotifier(t, func(r *noticeRig) {
		entry := r.store()
		r.replicate("b", entry)
		require.Empty(r, r.sent())
		r.notifier.applying(entry)
		require.Equal(r, []uint64{1}, r.sent())
		r.replicate("c", entry)
		require.Equal(r, []uint64{1}, r.sent())
	})
}

// The follower has entry 1 of term 7, which was never committed. This node now applies another, from its successor.
func TestNoticeOmitsEntriesOfALaterTerm(t *testing.T) {
	withNotifier(t, func(r *noticeRig) {
		r.replicate("b", r.store())
		r.notifier.appending(1)
		r.notifier.applying(&raft.Log{Index: 1, Term: 8})
		time.Sleep(repeatAfter)
		require.Empty(r, r.sent())
	})
}

func TestBusyLeaderSendsNoNotices(t *testing.T) {
	withNotifier(t, func(r *noticeRig) {
		run := func(entries int) {
			for i := range entries {
				r.commit()
				time.Sleep(noticeLinger * time.Duration(1+i%9) / 10)
			}
		}
		run(100)
		require.Less(r, len(r.sent()), busyEntries)

		time.Sleep(noticeLinger)
		require.Equal(r, []uint64{100}, r.sent(), "after the last entry")
		run(100)
		require.Empty(r, r.sent(), "after one hiccup")

		for range 2 {
			time.Sleep(10 * noticeLinger)
			r.sent()
			r.commit()
		}
		require.Equal(r, []uint64{202}, r.sent(), "when the load has ended")
	})
}

func TestSlowNoticeDelaysNoEntry(t *testing.T) {
	withNotifier(t, func(r *noticeRig) {
		r.gate = make(chan struct{})
		for range 3 {
			r.commit()
			time.Sleep(repeatAfter)
		}
		require.Equal(r, []uint64{1}, r.sent())
		close(r.gate)
		require.Equal(r, []uint64{3}, r.sent())
	})
}

func TestRepeatedNoticeIsHeldBack(t *testing.T) {
	withNotifier(t, func(r *noticeRig) {
		r.commit()
		require.Len(r, r.sent(), 1)
		same := raft.AppendEntriesRequest{Term: 7, PrevLogEntry: 1, LeaderCommitIndex: 1}
		read := r.acks.Barrier(7)
		require.Equal(r, repeatAfter, r.timer(same))
		require.Len(r, r.sent(), 1, "after repeatAfter")
		require.True(r, r.acks.RespondedSince(read, "b"))

		for _, field := range []*uint64{&same.Term, &same.PrevLogEntry, &same.LeaderCommitIndex} {
			*field++
			require.Zero(r, r.timer(same))
			require.Len(r, r.sent(), 1, "%+v", same)
		}
		require.Zero(r, r.timer(raft.AppendEntriesRequest{Term: 8}))
		require.Len(r, r.sent(), 1, "a heartbeat")
	})
}

func TestHeldNoticeDelaysNoEntry(t *testing.T) {
	withNotifier(t, func(r *noticeRig) {
		r.commit()
		require.Len(r, r.sent(), 1)
		same := raft.AppendEntriesRequest{Term: 7, PrevLogEntry: 1, LeaderCommitIndex: 1}
		read := r.acks.Barrier(7)
		time.AfterFunc(repeatAfter/4, func() { r.store() })
		require.Equal(r, repeatAfter/4, r.timer(same))
		require.Zero(r, r.timer(same), "built before the entry was stored")
		require.Empty(r, r.sent())
		require.False(r, r.acks.RespondedSince(read, "b"), "a repeated response has confirmed a read")
	})
}

func TestFailedNoticeIsLeftToRaft(t *testing.T) {
	withNotifier(t, func(r *noticeRig) {
		r.err = errors.New("connection reset")
		r.commit()
		require.Len(r, r.sent(), 1)
		r.err = nil
		require.Zero(r, r.timer(raft.AppendEntriesRequest{Term: 7, PrevLogEntry: 1, LeaderCommitIndex: 1}))
		require.Equal(r, []uint64{1}, r.sent())
	})
}
