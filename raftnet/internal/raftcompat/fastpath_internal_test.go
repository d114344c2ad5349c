package raftcompat

import (
	"errors"
	"io"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// tcpTransport returns raft's TCP transport, on loopback.
func tcpTransport(t *testing.T) Transport {
	t.Helper()
	transport, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, time.Minute, io.Discard)
	require.NoError(t, err)
	t.Cleanup(transport.CloseStreams) // Close leaves the pooled connections open
	return plainTransport{transport}
}

// raft registers a handler that processes heartbeats outside its main loop. That fast path can change the term while a
// leader is about to append. So noFastPaths must ignore the handler, and deliver heartbeats to Consumer like all other
// requests. It must also refuse to pipeline requests.
func TestHeartbeatsTakeNoFastPath(t *testing.T) {
	from := tcpTransport(t)
	to := noFastPaths{tcpTransport(t)}
	defer from.Close()
	defer to.Close()
	fast := make(chan struct{}, 1)
	to.SetHeartbeatHandler(func(rpc raft.RPC) { // as raft does
		fast <- struct{}{}
		rpc.Respond(&raft.AppendEntriesResponse{}, nil)
	})
	responded := make(chan error, 1)
	go func() {
		var resp raft.AppendEntriesResponse
		heartbeat := &raft.AppendEntriesRequest{
			ProtocolVersion: 3, ID: []byte("n1"), Addr: []byte("n1"),
			Term: 3,
		}
		responded <- from.AppendEntries("n2", to.LocalAddr(), heartbeat, &resp)
	}()
	select {
	case rpc := <-to.Consumer():
		rpc.Respond(&raft.AppendEntriesResponse{Term: 3}, nil)
	case <-fast:
		t.Error("the heartbeat took the fast path")
	case <-time.After(polltest.Limit()):
		t.Error("the heartbeat did not arrive")
	}
	assert.NoError(t, <-responded)
	if _, err := to.AppendEntriesPipeline("n2", to.LocalAddr()); !errors.Is(err, raft.ErrPipelineReplicationNotSupported) {
		t.Errorf("AppendEntriesPipeline() = %v, want it to be unsupported", err)
	}
}
