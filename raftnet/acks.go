package raftnet

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// Transport carries raft's RPCs. [peer.NewTransport] creates the production transport; the
// simulation supplies its own.
type Transport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

// ackTracker records the responses to AppendEntries, so that the leader can tell which members have
// acknowledged it since a given point. raft's VerifyLeader also counts responses to requests sent
// before the call (RW03).
type ackTracker struct {
	Transport
	abstain     func() bool
	appendBytes uint64
	sent        atomic.Uint64 // number of the latest AppendEntries that was sent, or is about to be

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

func newAckTracker(t Transport, abstain func() bool, appendBytes uint64) *ackTracker {
	return &ackTracker{Transport: t, abstain: abstain, appendBytes: appendBytes, acks: map[raft.ServerID]ack{}, responded: make(chan struct{}, 1)}
}

// SetHeartbeatHandler disables the heartbeat fast path (RW01). It changes the term on the
// connection's goroutine, so a leader that is about to append could stamp the entry with its
// successor's term, and the logs would diverge permanently.
func (t *ackTracker) SetHeartbeatHandler(func(raft.RPC)) {}

// AppendEntriesPipeline disables pipelining, which can deadlock (RW02) and would bypass the other
// wrappers.
func (t *ackTracker) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// firstWithin returns the longest prefix of entries that fits into bytes, but at least one entry.
func firstWithin(entries []*raft.Log, bytes uint64) []*raft.Log {
	size := uint64(0)
	for i, entry := range entries {
		if size += sizeOfEntry(entry); size > bytes && i > 0 {
			return entries[:i]
		}
	}
	return entries
}

// AppendEntries records any response in the request's term, whether or not it reports success.
func (t *ackTracker) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if short := firstWithin(args.Entries, t.appendBytes); len(short) < len(args.Entries) {
		args.Entries = short
	}
	number := t.sent.Add(1)
	if err := t.Transport.AppendEntries(id, target, args, resp); err != nil {
		return err
	}
	if resp.Term == args.Term {
		a := ack{term: args.Term, sent: number}
		if resp.Success { // a heartbeat has no previous entry, and so matches none
			a.matched = args.PrevLogEntry + uint64(len(args.Entries))
		}
		t.record(id, a)
	}
	return nil
}

func (t *ackTracker) record(id raft.ServerID, a ack) {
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

// matched returns the index up to which a peer's log is known to equal this leader's in the
// term, or 0 if none is known.
func (t *ackTracker) matched(id raft.ServerID, term uint64) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if a := t.acks[id]; a.term == term {
		return a.matched
	}
	return 0
}

// respondedSince reports whether a peer has responded to a request sent after b.
func (t *ackTracker) respondedSince(b readBarrier, id raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.respondedLocked(b, id)
}

func (t *ackTracker) respondedLocked(b readBarrier, id raft.ServerID) bool {
	a := t.acks[id]
	return a.term == b.term && a.sent > b.after
}

// readBarrier marks a point in the sequence of requests. Only responses to later requests in the
// same term confirm leadership.
type readBarrier struct {
	term  uint64
	after uint64
}

// confirmed reports whether a quorum of voters has responded to requests sent after b. self counts
// if it is a voter.
func (t *ackTracker) confirmed(b readBarrier, self raft.ServerID, voters []raft.ServerID) bool {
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

var errAbstains = errors.New("this node abstains from elections: its disk is full, or its log lacks committed entries")

// RequestVote implements raft.Transport.
func (t *ackTracker) RequestVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if t.abstain() {
		return errAbstains
	}
	return retryStale(func() error { return t.Transport.RequestVote(id, target, args, resp) })
}

// RequestPreVote implements raft.WithPreVote.
func (t *ackTracker) RequestPreVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if t.abstain() {
		return errAbstains
	}
	return retryStale(func() error { return t.Transport.RequestPreVote(id, target, args, resp) })
}

// staleAttempts is one more than the largest number of pooled connections to a peer.
const staleAttempts = 4

func retryStale(call func() error) error {
	var err error
	for range staleAttempts {
		err = call()
		if !errors.Is(err, io.EOF) && !errors.Is(err, syscall.EPIPE) && !errors.Is(err, syscall.ECONNRESET) {
			return err
		}
	}
	return err
}
