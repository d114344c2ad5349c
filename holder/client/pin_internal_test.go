package client

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// A pin binds a client to the first cluster that responds. For each request, the client reads p.current() when it
// sends, and passes that to p.receive with the response. The response's stamp has the ID of the cluster, and the last
// log index that its leader has applied.

// Several requests are sent before any response, and cluster a responds first. A success or a rejection from cluster b
// must then count as a lost response, and the client must not learn the address of b's leader.
func TestPinDiscardsAConcurrentFirstResponseOfAnotherCluster(t *testing.T) {
	var p pin
	sent := p.current()
	require.NoError(t, p.receive(sent, stamp{clusterID: "a", index: 5}, nil))
	held := wire.StatusOf(&lease.HeldError{}, wire.Leader{ID: "n1", APIAddr: "foreign:1"}).Err()
	for _, responseErr := range []error{nil, held} {
		err := p.receive(sent, stamp{clusterID: "b", index: 9}, responseErr)
		code := lease.CodeOf(wire.FromCall(err, wire.Mutates))
		namesLeader := wire.LeaderOf(err) != (wire.Leader{})
		if code != lease.CodeOutcomeUnknown || namesLeader {
			t.Errorf("got %v, want an unknown outcome without a leader", err)
		}
	}
	if got := p.current(); got != (pinState{id: "a", index: 5}) {
		t.Errorf("pin = %+v, want cluster a at index 5", got)
	}
}

// A "rollback" means that the cluster has lost state. A response proves one only if its index is lower than an index
// that the client already knew when it sent the request.
func TestPinDistinguishesReorderingFromRollback(t *testing.T) {
	var p pin
	_ = p.receive(p.current(), stamp{clusterID: "a", index: 5}, nil)

	// Three requests are sent at index 5. The response with 5 is merely overtaken by that with 9, and 0 means no index.
	sent := p.current()
	for _, index := range []uint64{9, 5, 0} {
		_ = p.receive(sent, stamp{clusterID: "a", index: index}, nil)
	}
	require.Nil(t, p.current().rolledBack)

	// The next request is sent at index 9, so 8 is a rollback. It stays recorded when the index catches up.
	for _, index := range []uint64{8, 100} {
		_ = p.receive(p.current(), stamp{clusterID: "a", index: index}, nil)
		if p.current().rolledBack == nil {
			t.Errorf("no rollback at index %d", index)
		}
	}
}

// Cluster b rejects a request, and says that it is the successor of a: it was restored from a's backup. The pin moves
// to b. When a then claims to be the successor of b, the pin must stay.
func TestPinNeverReturnsToAReplacedCluster(t *testing.T) {
	p := pin{state: pinState{id: "a", index: 9}}
	for _, id := range []string{"b", "a"} {
		sent := p.current()
		rejection := &lease.WrongClusterError{Expected: sent.id, Actual: id, Successor: true}
		_ = p.receive(sent, stamp{clusterID: id, index: 0}, rejection)
		if got := p.current(); got != (pinState{id: "b"}) {
			t.Errorf("pin after a rejection by %s = %+v, want cluster b", id, got)
		}
	}
}
