package raftcompat

import (
	"io"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// The log has entry 2 of term 3. If a snapshot ends with entry 2 of another term, the log up to there was never
// committed.
func TestSnapshotDeletesConflictingEntries(t *testing.T) {
	for term, wantFirst := range map[uint64]uint64{1: 3, 2: 3, 3: 1, 4: 3, 3 + 1<<32: 3} {
		log := raft.NewInmemStore()
		require.NoError(t, log.StoreLogs([]*raft.Log{{Index: 1, Term: 1}, {Index: 2, Term: 3}, {Index: 3, Term: 3}}))
		require.NoError(t, (&snapshotStore{log: log}).deleteSuperseded(&raft.SnapshotMeta{Index: 2, Term: term}))
		first, err := log.FirstIndex()
		require.NoError(t, err)
		require.Equal(t, wantFirst, first, "snapshot of term %d", term)
	}
}

// closingSink is a snapshot whose Close returns err. The store never has it, so it cannot be restored.
type closingSink struct {
	raft.DiscardSnapshotSink
	err error
}

func (s *closingSink) Close() error { return s.err }

// If a received snapshot cannot be stored, nothing has changed. If it is stored but cannot be restored, the disk is
// ahead of the state machine, and the node must stop.
func TestSnapshotFailureStopsNodeOnlyOnceStored(t *testing.T) {
	for _, closeErr := range []error{io.ErrShortWrite, nil} {
		withNode(t, func(t *testing.T, n *Node) {
			stopped := false
			n.cfg.OnFailure = func(error) { stopped = true }
			transfer := &snapshotTransfer{node: n, request: &raft.InstallSnapshotRequest{
				RPCHeader:       localHeader(),
				SnapshotVersion: raft.SnapshotVersionMax,
				Term:            2,
				LastLogIndex:    9,
				LastLogTerm:     2,
				Configuration:   raft.EncodeConfiguration(twoVoters()),
			}}
			err := transfer.catchUpFromSnapshot(&receivedSnapshot{SnapshotSink: &closingSink{err: closeErr}})
			require.Error(t, err)
			require.Equal(t, closeErr != nil, strings.Contains(err.Error(), io.ErrShortWrite.Error()), err)
			require.Equal(t, closeErr == nil, stopped)
		})
	}
}
