package raftcompat

import (
	"cmp"
	"errors"
	"io"
	"syscall"

	"github.com/hashicorp/raft"
)

// voteRequester wraps raft's transport, and changes how vote requests are sent.
//
// It retries a request whose pooled connection turns out to be dead, for example because the peer has restarted. raft
// would not retry within the same election (RW07). Vote requests are idempotent.
//
// It also drops the requests while the node abstains, which means that it must not become the leader now. raft itself
// cannot stop a voter from campaigning (RW36).
type voteRequester struct {
	Transport
	abstain func() bool
}

var errAbstains = errors.New("this node abstains from elections: its disk is full, or its log lacks committed entries")

// RequestVote implements raft.Transport.
func (t voteRequester) RequestVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	if t.abstain() {
		return errAbstains
	}
	return retryStale(func() error { return t.Transport.RequestVote(id, target, args, resp) })
}

// RequestPreVote implements raft.WithPreVote.
func (t voteRequester) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	if t.abstain() {
		return errAbstains
	}
	return retryStale(func() error { return t.Transport.RequestPreVote(id, target, args, resp) })
}

// staleAttempts is one more than the largest number of pooled connections to a peer. Each failure discards one
// of them, so the last attempt uses a new connection.
const staleAttempts = 4

// retryStale repeats call while it fails because its connection was closed, up to staleAttempts times in
// all.
func retryStale(call func() error) error {
	var err error
	for range staleAttempts {
		err = call()
		// raft's codec wraps the errors of the connection, and predates errors.Unwrap.
		var wrapper interface{ Cause() error }
		if errors.As(err, &wrapper) {
			err = cmp.Or(wrapper.Cause(), err)
		}
		wasClosed := errors.Is(err, io.EOF) || errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET)
		if !wasClosed {
			return err
		}
	}
	return err
}
