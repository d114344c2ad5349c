package client

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A "poll" is an acquire that waits in a key's queue. A node limits the concurrent calls on a connection, so the client
// puts at most maxLongCalls polls on each. One poll more than two connections can take must open a third, and a poll
// after all have ended must reuse one of the three.
func TestPollsUseDedicatedConnections(t *testing.T) {
	c, err := newConns([]string{"127.0.0.1:1"}, nil)
	require.NoError(t, err)
	defer func() { _ = c.close() }()
	polls := map[any]int{} // by connection
	var done []func()
	for range 2*maxLongCalls + 1 {
		conn, err := c.pickForPoll()
		require.NoError(t, err)
		polls[conn]++
		done = append(done, func() { c.releaseLongConn(conn) })
	}
	if len(polls) != 3 {
		t.Errorf("got %d poll connections, want 3", len(polls))
	}
	for _, n := range polls {
		if n > 500 { // two polls of a waiter overlap, and a node allows 1,000 streams
			t.Errorf("got %d polls on one connection, want at most 500", n)
		}
	}
	for _, end := range done {
		end()
	}
	if conn, err := c.pickForPoll(); err != nil || polls[conn] == 0 {
		t.Errorf("pickForPoll did not reuse an idle connection: %v", err)
	}
}
