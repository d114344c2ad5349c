package raftnet_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/raftnet"
)

// A response from the old address arrives after the address has changed. raft must not process it,
// so with two nodes its entry is committed only when the new address responds.
func TestResponseFromOldAddressIsDropped(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := openCluster(t, 2)
		defer c.close()
		leader := c.leader()
		follower := c.members[0]
		if follower == leader {
			follower = c.members[1]
		}
		synctest.Wait()
		r := raftnet.Raft(leader.Node)
		release := c.net.hold(link{follower.id, leader.id})
		committed := r.CommitIndex()
		r.Barrier(0)
		synctest.Wait()
		moved := r.AddVoter(follower.id, "elsewhere", 0, 0)
		synctest.Wait()
		release()
		time.Sleep(time.Millisecond)
		if got := r.CommitIndex(); got != committed {
			t.Errorf("CommitIndex() = %d, want %d", got, committed)
		}
		leader.net.(*memTransport).Connect(raft.ServerAddress("elsewhere"), follower.net.(*memTransport).InmemTransport)
		assert.NoError(t, moved.Error())
	})
}
