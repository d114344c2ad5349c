package raftnet

import (
	"errors"
	"io"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/lease"
)

type fakeFuture struct {
	raft.ApplyFuture
	index uint64
}

func (f fakeFuture) Index() uint64 { return f.index }

func TestApplyErrorIsDefiniteOnlyWithoutIndex(t *testing.T) {
	for _, c := range []struct {
		err   error
		index uint64
		want  error
	}{
		{raft.ErrNotLeader, 0, lease.ErrUnavailable},
		{raft.ErrLeadershipTransferInProgress, 0, lease.ErrUnavailable},
		{raft.ErrEnqueueTimeout, 0, lease.ErrUnavailable},
		{raft.ErrNotLeader, 9, lease.ErrOutcomeUnknown},
		{raft.ErrLeadershipLost, 0, lease.ErrOutcomeUnknown},
		{raft.ErrLeadershipLost, 9, lease.ErrOutcomeUnknown},
		{raft.ErrRaftShutdown, 0, lease.ErrOutcomeUnknown},
		{raft.ErrRaftShutdown, 9, lease.ErrOutcomeUnknown},
		{io.ErrShortWrite, 9, lease.ErrOutcomeUnknown},
		{errNoResponse, 0, lease.ErrOutcomeUnknown},
	} {
		if err := classifyError(c.err, fakeFuture{index: c.index}); !errors.Is(err, c.want) || !errors.Is(err, c.err) {
			t.Errorf("classifyError(%v, index %d) = %v, want %v wrapping the cause", c.err, c.index, err, c.want)
		}
	}
}

func TestAppendedMemberChangeHasUnknownOutcome(t *testing.T) {
	for failure, want := range map[error]lease.Code{
		raft.ErrNotLeader:      lease.CodeUnavailable,
		raft.ErrEnqueueTimeout: lease.CodeUnavailable,
		raft.ErrLeadershipLost: lease.CodeOutcomeUnknown,
		raft.ErrRaftShutdown:   lease.CodeOutcomeUnknown,
		errNoResponse:          lease.CodeOutcomeUnknown,
	} {
		if err := classifyChangeError(failure); lease.CodeOf(err) != want {
			t.Errorf("classifyChangeError(%v) = %v, want code %s", failure, err, want)
		}
	}
}
