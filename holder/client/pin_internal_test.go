package client

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

func TestPinDiscardsAConcurrentFirstResponseOfAnotherCluster(t *testing.T) {
	var p pin
	sent := p.current()
	require.NoError(t, p.receive(sent, stamp{clusterID: "a", index: 5}, nil))
	held := wire.StatusOf(&lease.HeldError{}, wire.Leader{ID: "n1", APIAddr: "foreign:1"}).Err()
	for _, response := range []error{nil, held} {
		err := p.receive(sent, stamp{clusterID: "b", index: 9}, response)
		if lease.CodeOf(wire.FromCall(err, wire.Mutates)) != lease.CodeOutcomeUnknown || wire.LeaderOf(err) != (wire.Leader{}) {
			t.Errorf("got %v, want an unknown outcome without a leader", err)
		}
	}
	if got := p.current(); got != (pinState{id: "a", index: 5}) {
		t.Errorf("pin = %+v, want cluster a at index 5", got)
	}
}

// Three requests are sent at index 5, so responses with 9, 5 and no index are fine in any order. Index 8 for a
// request sent after that is a rollback, which stays recorded even at index 100.
func TestPinDistinguishesReorderingFromRollback(t *testing.T) {
	var p pin
	_ = p.receive(p.current(), stamp{clusterID: "a", index: 5}, nil)
	sent := p.current()
	for _, index := range []uint64{9, 5, 0} {
		_ = p.receive(sent, stamp{clusterID: "a", index: index}, nil)
	}
	require.Nil(t, p.current().rolledBack)
	for _, index := range []uint64{8, 100} {
		_ = p.receive(p.current(), stamp{clusterID: "a", index: index}, nil)
		if p.current().rolledBack == nil {
			t.Errorf("no rollback at index %d", index)
		}
	}
}

func TestPinNeverReturnsToAReplacedCluster(t *testing.T) {
	p := pin{state: pinState{id: "a", index: 9}}
	for _, id := range []string{"b", "a"} {
		sent := p.current()
		_ = p.receive(sent, stamp{clusterID: id, index: 0}, &lease.WrongClusterError{Expected: sent.id, Actual: id, Successor: true})
		if got := p.current(); got != (pinState{id: "b"}) {
			t.Errorf("pin after a rejection by %s = %+v, want cluster b", id, got)
		}
	}
}
