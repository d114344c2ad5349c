package raftcompat

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// An idle leader keeps sending the same empty request to each follower. The filter may drop such a request only if that
// follower has accepted an identical one within repeatAfter.
//
// Each step sends one request twice. If 1 of them reaches the network, the first was news to the filter and the second
// was dropped. If 2 do, the request is of a kind that must never be dropped.
func TestIdleFilterDropsOnlyRepeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		filter := &idleFilter{repeatAfter: time.Second}
		request := raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 5}
		response := raft.AppendEntriesResponse{Term: 1, Success: false}
		// sent sends request to the follower id twice, and returns how often it has reached the network.
		sent := func(id raft.ServerID) int {
			network := &heldTransport{arrived: make(chan struct{}, 2), release: make(chan raft.AppendEntriesResponse, 2)}
			filter.Transport = network
			for range 2 {
				network.release <- response
				var got raft.AppendEntriesResponse
				require.NoError(t, filter.AppendEntries(id, "", &request, &got))
				require.Equal(t, response, got)
			}
			return len(network.arrived)
		}

		require.Equal(t, 2, sent("a"), "rejected")
		response.Success = true
		require.Equal(t, 1, sent("a"), "accepted")
		require.Equal(t, 1, sent("b"), "another peer")
		for name, field := range map[string]*uint64{
			"term":         &request.Term,
			"last index":   &request.PrevLogEntry,
			"commit index": &request.LeaderCommitIndex,
		} {
			*field++
			require.Equal(t, 1, sent("a"), "new "+name)
		}
		time.Sleep(time.Second)
		require.Equal(t, 1, sent("a"), "after repeatAfter")
		request.Entries = []*raft.Log{{}}
		require.Equal(t, 2, sent("a"), "entries")
		request = raft.AppendEntriesRequest{Term: 2}
		require.Equal(t, 2, sent("a"), "heartbeat")
	})
}
