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

// Transport is what carries raft's messages. [peer.NewTransport] makes the real one; a
// simulation brings its own.
type Transport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

// ackTracker wraps raft's transport. It sees each AppendEntries request and its response, and
// so knows which requests a majority has answered since a given moment.
type ackTracker struct {
	Transport
	abstain     func() bool
	appendBytes uint64
	sent        atomic.Uint64 // number of the latest AppendEntries that was sent, or is about to be

	mu   sync.Mutex
	acks map[raft.ServerID]ack

	// answered gets a signal, never more than one pending, when an ack was recorded.
	answered chan struct{}
}

// ack is a peer's latest response in the latest term.
type ack struct {
	term uint64
	sent uint64 // the number of the request that was answered
	// matched is raft's matchIndex: up to this entry, the peer's log is known to equal the
	// leader's.
	matched uint64
}

func newAckTracker(t Transport, abstain func() bool, appendBytes uint64) *ackTracker {
	return &ackTracker{Transport: t, abstain: abstain, appendBytes: appendBytes, acks: map[raft.ServerID]ack{}, answered: make(chan struct{}, 1)}
}

// SetHeartbeatHandler leaves the fast path off: it would change this node's term on a
// connection's goroutine, while the leader loop may be about to append.
func (t *ackTracker) SetHeartbeatHandler(func(raft.RPC)) {}

// AppendEntriesPipeline refuses: every AppendEntries goes through AppendEntries.
func (t *ackTracker) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// firstWithin returns as many of the first entries as fit into that many bytes, and at least
// one.
func firstWithin(entries []*raft.Log, bytes uint64) []*raft.Log {
	size := uint64(0)
	for i, entry := range entries {
		if size += sizeOfEntry(entry); size > bytes && i > 0 {
			return entries[:i]
		}
	}
	return entries
}

// AppendEntries sends no more than [Limits].AppendBytes. It removes the other entries from args:
// raft continues after the last entry in args, and so sends them next. It records the
// response, whether it is a success or not, if the peer is in the same term.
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
	wakeup.Signal(t.answered)
}

// matched returns the index up to which a peer's log is known to equal this leader's in the
// term, 0 if none is known.
func (t *ackTracker) matched(id raft.ServerID, term uint64) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if a := t.acks[id]; a.term == term {
		return a.matched
	}
	return 0
}

// answeredIn reports whether a peer has answered a request that counts for b.
func (t *ackTracker) answeredIn(b readBarrier, id raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.answeredLocked(b, id)
}

func (t *ackTracker) answeredLocked(b readBarrier, id raft.ServerID) bool {
	a := t.acks[id]
	return a.term == b.term && a.sent > b.after
}

// readBarrier says which responses confirm the leadership: those in the term, to requests that
// were sent after the one with the number after.
type readBarrier struct {
	term  uint64
	after uint64
}

// confirmed reports whether a majority of the voters has answered a request that counts for b.
// self counts as answered, if it is a voter.
func (t *ackTracker) confirmed(b readBarrier, self raft.ServerID, voters []raft.ServerID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	count := 0
	for _, id := range voters {
		if id == self || t.answeredLocked(b, id) {
			count++
		}
	}
	return count > len(voters)/2
}

// RequestVote and RequestPreVote are retried when a pooled connection turns out to be stale,
// because the peer has restarted: raft itself does not retry within an election. Both are safe
// to repeat. A node that abstains requests no votes, and so is not elected.

var errAbstains = errors.New("this node abstains from elections: its disk is full, or its log lacks committed entries")

// RequestVote asks for a vote.
func (t *ackTracker) RequestVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if t.abstain() {
		return errAbstains
	}
	return retryStale(func() error { return t.Transport.RequestVote(id, target, args, resp) })
}

// RequestPreVote asks whether a vote would be given.
func (t *ackTracker) RequestPreVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if t.abstain() {
		return errAbstains
	}
	return retryStale(func() error { return t.Transport.RequestPreVote(id, target, args, resp) })
}

// staleTries is one more than the largest number of pooled connections to a peer.
const staleTries = 4

func retryStale(call func() error) error {
	var err error
	for range staleTries {
		err = call()
		if !errors.Is(err, io.EOF) && !errors.Is(err, syscall.EPIPE) && !errors.Is(err, syscall.ECONNRESET) {
			return err
		}
	}
	return err
}
