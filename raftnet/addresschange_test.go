package raftnet_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/raftnet"
)

// The leader changes the follower's address while a response from the old address is still on its way. Processing that
// response would be a data race in raft (RW08), so it must be dropped. With two nodes, the commit index shows whether
// it was: the entry that the response acknowledges must stay uncommitted until the new address responds.
func TestResponseFromOldAddressIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openCluster(t, 2)
		defer c.close()
		leader := c.leader()
		follower := c.members[0]
		if follower == leader {
			follower = c.members[1]
		}
		synctest.Wait()
		r := raftnet.Raft(leader.Node)

		// Append an entry, and hold back the follower's response to it.
		release := c.net.hold(link{follower.id, leader.id})
		committed := r.CommitIndex()
		r.Barrier(0)
		synctest.Wait()

		// Change the address, and only then deliver the response.
		moved := r.AddVoter(follower.id, "elsewhere", 0, 0)
		synctest.Wait()
		release()
		time.Sleep(time.Millisecond)
		if got := r.CommitIndex(); got != committed {
			t.Errorf("CommitIndex() = %d, want %d", got, committed)
		}

		// Once the follower is reachable at its new address, the change commits.
		leader.net.(*memTransport).Connect(raft.ServerAddress("elsewhere"), follower.net.(*memTransport).InmemTransport)
		assert.NoError(t, moved.Error())
	})
}
