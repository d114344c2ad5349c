package raftcompat

import (
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// AckTracker records the responses to AppendEntries, so that the leader can tell which members have
// acknowledged it since a given point. raft's VerifyLeader also counts responses to requests sent
// before the call (RW03).
//
// The tracker wraps the transport, and numbers the requests. For example, a read arrives after request 41 was
// sent, and takes a [ReadBarrier]. Once a quorum has responded to requests from 42 on, this node is known to
// have still been the leader when the read arrived.
type AckTracker struct {
	Transport
	sent atomic.Uint64 // number of the latest AppendEntries that was sent, or is about to be

	mu   sync.Mutex
	acks map[raft.ServerID]ack

	// responded is signaled whenever an ack is recorded.
	responded chan struct{}
}

// ack is a peer's latest response in the latest term.
type ack struct {
	term uint64
	sent uint64 // sequence number of the acknowledged request
	// matched is raft's matchIndex, for which it has no accessor (RW04).
	matched uint64
}

func newAckTracker(t Transport) *AckTracker {
	return &AckTracker{Transport: t, acks: map[raft.ServerID]ack{}, responded: make(chan struct{}, 1)}
}

// AppendEntries records any response in the request's term, whether or not it reports success.
func (t *AckTracker) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	number := t.sent.Add(1)
	if err := t.Transport.AppendEntries(id, target, args, resp); err != nil {
		return err
	}
	if resp.Term == args.Term {
		a := ack{term: args.Term, sent: number}
		if resp.Success { // for a heartbeat, the sum is 0
			a.matched = args.PrevLogEntry + uint64(len(args.Entries))
		}
		t.record(id, a)
	}
	return nil
}

// record merges a into what is known of the peer. Responses can arrive out of order, so within a term the
// numbers only grow, and a response of an older term is ignored.
func (t *AckTracker) record(id raft.ServerID, a ack) {
	t.mu.Lock()
	last := t.acks[id]
	if a.term == last.term {
		a.matched = max(a.matched, last.matched)
		a.sent = max(a.sent, last.sent)
	}
	if a.term >= last.term {
		t.acks[id] = a
	}
	t.mu.Unlock()
	wakeup.Signal(t.responded)
}

// Matched returns the index up to which a peer's log is known to equal this leader's in the
// term, or 0 if none is known.
func (t *AckTracker) Matched(id raft.ServerID, term uint64) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if a := t.acks[id]; a.term == term {
		return a.matched
	}
	return 0
}

// RespondedSince reports whether a peer has responded to a request sent after b.
func (t *AckTracker) RespondedSince(b ReadBarrier, id raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.respondedLocked(b, id)
}

func (t *AckTracker) respondedLocked(b ReadBarrier, id raft.ServerID) bool {
	a := t.acks[id]
	return a.term == b.Term && a.sent > b.after
}

// ReadBarrier marks a point in the sequence of requests. Only responses to later requests in the
// same term confirm leadership.
type ReadBarrier struct {
	Term  uint64
	after uint64
}

// Confirmed reports whether a quorum of voters has responded to requests sent after b. self counts
// if it is a voter.
func (t *AckTracker) Confirmed(b ReadBarrier, self raft.ServerID, voters []raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	count := 0
	for _, id := range voters {
		if id == self || t.respondedLocked(b, id) {
			count++
		}
	}
	return count > len(voters)/2
}

// Barrier returns a barrier after all requests sent so far.
func (t *AckTracker) Barrier(term uint64) ReadBarrier {
	return ReadBarrier{Term: term, after: t.sent.Load()}
}

// Responded is signaled whenever a response is recorded. It supports one receiver.
func (t *AckTracker) Responded() <-chan struct{} { return t.responded }
