package client

import "testing"

// Polls have connections of their own, each with room for fewer than a node takes.
func TestPollsHaveConnectionsOfTheirOwn(t *testing.T) {
	c, err := newConns([]string{"127.0.0.1:1"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.close() }()
	polls := map[any]int{}
	var done []func()
	for range 2*maxLongCalls + 1 {
		conn, err := c.pickForPoll()
		if err != nil {
			t.Fatal(err)
		}
		polls[conn]++
		done = append(done, func() { c.releaseLongConn(conn) })
	}
	if len(polls) != 3 {
		t.Errorf("%d connections for polls", len(polls))
	}
	for _, n := range polls {
		if n > 500 { // two polls of a waiter overlap, and a node takes 1,000 calls
			t.Errorf("%d polls on one connection", n)
		}
	}
	for _, end := range done {
		end()
	}
	if conn, err := c.pickForPoll(); err != nil || polls[conn] == 0 {
		t.Errorf("a new connection though there is room: %v", err)
	}
}
