package client

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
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

func TestPinFollowsOnlyASuccessorOfItsCluster(t *testing.T) {
	for _, rejection := range []*lease.WrongClusterError{
		{Expected: "a", Actual: "b"},
		{Expected: "x", Actual: "b", Successor: true},
	} {
		p := pin{state: pinState{id: "a", index: 9}}
		require.Error(t, p.receive(p.current(), stamp{clusterID: "b"}, rejection))
		require.Equal(t, pinState{id: "a", index: 9}, p.current())
	}
}

// stampingConn responds to every call and every read of a stream with success, and with its stamp.
type stampingConn struct {
	grpc.ClientStream
	stamp
	expected []string // the cluster ID that each call has named
}

func (c *stampingConn) Invoke(_ context.Context, _ string, _, response any, options ...grpc.CallOption) error {
	cluster := options[len(options)-1].(*callstream.ClusterOption)
	c.expected = append(c.expected, cluster.Expected)
	cluster.Actual = c.clusterID
	response.(*leasepb.Result).Leader = &leasepb.Leader{AppliedIndex: new(c.index)}
	return nil
}

func (c *stampingConn) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return c, nil
}

func (c *stampingConn) RecvMsg(any) error { return nil }

func (c *stampingConn) Header() (metadata.MD, error) {
	return metadata.Pairs(wire.ClusterHeader, c.clusterID), nil
}

// The response that reveals a rollback may already be a grant with a repeated epoch.
func TestPinnedConnAcceptsNothingFromARollbackOn(t *testing.T) {
	c, err := Dial([]string{"127.0.0.1:1"})
	require.NoError(t, err)
	defer c.Close()
	node := &stampingConn{clusterID: "a", index: 9}
	service := leasepb.NewLeaseServiceClient(c.conns.pinned(node))
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // so that the client does not wait for news of a restore
	_, err = service.Acquire(ctx, nil)
	require.NoError(t, err)
	open, err := c.conns.pinned(node).NewStream(ctx, nil, leasepb.LeaseService_Watch_FullMethodName)
	require.NoError(t, err)
	require.NoError(t, open.RecvMsg(nil))
	node.clusterID = "b"
	require.Error(t, open.RecvMsg(nil), "a message of another cluster")

	node.stamp = stamp{clusterID: "a", index: 8}
	rolledBack := new(*lease.RolledBackError)
	for range 2 {
		_, err = service.Acquire(ctx, nil)
		require.ErrorAs(t, err, rolledBack)
	}
	require.Equal(t, []string{"", "a"}, node.expected, "the calls that were sent")
	require.ErrorAs(t, open.RecvMsg(nil), rolledBack)
	_, err = c.conns.pinned(node).NewStream(ctx, nil, leasepb.LeaseService_Watch_FullMethodName)
	require.ErrorAs(t, err, rolledBack)
}
