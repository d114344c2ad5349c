package raftnet_test

import (
	"bytes"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// transferGate pauses the first leadership transfer just before it sends TimeoutNow, the request that tells a follower
// to start an election. It closes paused, and waits for the test to close resume. sent counts the TimeoutNow requests.
type transferGate struct {
	used           atomic.Bool
	paused, resume chan struct{}
	sent           atomic.Int32
}

type transferGateTransport struct {
	raftnet.Transport
	gate *transferGate
}

// LocalAddr is where the gate pauses, because requestCampaign calls it while it builds the TimeoutNow request. The
// stack trace tells that call from all others.
func (t transferGateTransport) LocalAddr() raft.ServerAddress {
	if bytes.Contains(debug.Stack(), []byte("requestCampaign")) {
		if used := t.gate.used.Swap(true); !used {
			close(t.gate.paused)
			<-t.gate.resume
		}
	}
	return t.Transport.LocalAddr()
}

func (t transferGateTransport) TimeoutNow(
	id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse,
) error {
	t.gate.sent.Add(1)
	return t.Transport.TimeoutNow(id, target, args, resp)
}

// Close does not wait for the callers of ChangeMember, so it can return while their transfer is still under way. When
// that transfer continues, it must fail without sending anything.
func TestTransferSendsNothingAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gate := &transferGate{paused: make(chan struct{}), resume: make(chan struct{})}
		c := openClusterWith(t, 3, func(config *raftnet.Config) {
			config.Transport = transferGateTransport{config.Transport, gate}
		})
		defer c.close()
		leader := c.leader()

		change := lease.MemberChange{Action: lease.MemberTransfer, ID: string(c.others(leader)[0].id)}
		result := make(chan error, 1)
		go func() { result <- leader.ChangeMember(t.Context(), change) }()
		<-gate.paused

		require.NoError(t, leader.Close())
		sentBefore := gate.sent.Load()
		close(gate.resume)
		err := <-result
		synctest.Wait()

		require.Equal(t, sentBefore, gate.sent.Load(), "TimeoutNow was sent after Close had returned")
		require.ErrorIs(t, err, lease.ErrUnavailable)
	})
}

// The leader appends nothing during a transfer, or its successor would start the election with an incomplete log. Two
// transfers can overlap, because Close starts its own. Here the first is paused at the gate while the second fails. An
// acquire must stay out of the log even then.
func TestProposerStaysPausedUntilLastTransferEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gate := &transferGate{paused: make(chan struct{}), resume: make(chan struct{})}
		c := openClusterWith(t, 3, func(config *raftnet.Config) {
			config.Transport = transferGateTransport{config.Transport, gate}
		})
		defer c.close()
		leader := c.leader()

		var calls sync.WaitGroup
		defer calls.Wait()
		defer close(gate.resume)
		calls.Go(func() { _ = raftnet.TransferTo(t.Context(), leader.Node, c.others(leader)[0].id) })
		<-gate.paused
		lastIndex := raftnet.Raft(leader.Node).LastIndex()
		calls.Go(func() { _, _ = leader.do(acquire("k", "a", time.Minute)) })

		require.Error(t, raftnet.TransferTo(t.Context(), leader.Node, "unreachable"))
		synctest.Wait()
		require.Equal(t, lastIndex, raftnet.Raft(leader.Node).LastIndex(), "the log grew during a transfer")
	})
}
