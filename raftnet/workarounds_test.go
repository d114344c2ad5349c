package raftnet_test

import (
	"bytes"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

func TestStaleConfigurationIndexIsRetryable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openCluster(t, 1)
		defer c.close()
		const wrongIndex, noTimeout = 99, 0
		err := raftnet.Raft(c.leader().Node).AddNonvoter("n1", "n1", wrongIndex, noTimeout).Error()
		err = raftnet.ClassifyChangeError(err)
		if !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("ClassifyChangeError(stale index) = %v, want %v", err, lease.ErrUnavailable)
		}
	})
}

// blockingLogger blocks the leadership loop, which logs after it has opened a term.
type blockingLogger struct {
	hclog.Logger
	resume chan struct{}
}

func (l blockingLogger) Info(string, ...any) { <-l.resume }

// The leader steps down and is reelected while its leadership loop is blocked. The loop never sees it as a
// follower, and must still open the new term.
func TestTermIsOpenedAfterMissedStepDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resume := make(chan struct{})
		c := openClusterWith(t, 1, func(cfg *raftnet.Config) { cfg.Logger = blockingLogger{cfg.Logger, resume} })
		defer c.close()
		leader := c.leader()
		raftnet.Campaign(leader.Node)
		synctest.Wait()
		if !leader.Elected() || leader.IsLeader() {
			t.Error("want a reelected leader whose new term is not open yet")
		}
		close(resume)
		synctest.Wait()
		if !leader.IsLeader() {
			t.Error("the new term was not opened")
		}
	})
}

func TestInterruptedBootstrapIsCompleted(t *testing.T) {
	identity, err := peer.OpenIdentity(t.TempDir(), "n0")
	require.NoError(t, err)
	members := peer.Table{{ID: "n0", Addr: "n0", Incarnation: identity.Incarnation}}
	require.NoError(t, identity.Join(peer.InitialMembership(members), fsm.DefaultSettings()))
	store := raft.NewInmemStore()
	require.NoError(t, store.SetUint64([]byte("CurrentTerm"), 1)) // the first of raft's two writes
	require.NoError(t, raftnet.InitLog(identity, raftnet.Stores{Logs: &slowLog{LogStore: store}, Stable: store, Snapshots: raft.NewInmemSnapshotStore()}))
	var first raft.Log
	require.NoError(t, store.GetLog(1, &first))
	if first.Term != 1 || first.Type != raft.LogConfiguration || !bytes.Equal(first.Data, votersOf("n0")) {
		t.Errorf("entry 1 is %+v, want the bootstrap configuration", first)
	}
}
