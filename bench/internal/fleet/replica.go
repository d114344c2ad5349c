package fleet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// replica is an owner of one key that shares nothing with the others.
type replica interface {
	owner
	// remaining returns the time until the key is fenced. It is not positive unless the key is held.
	remaining() time.Duration
}

// addReplica adds a replica that does not hold its key yet.
func (r *rig) addReplica() (one replica, err error) {
	n := len(r.replicas)
	d := &dialer{source: net.IPv4(127, 1, byte(n/250), byte(1+n%250)), open: map[string]int{}}
	target := r.cluster.Target()
	target.Dial = d.dial
	target.EtcdKeepalive = true
	t := r.search.timing
	if r.search.system == leasenode {
		config := holder.Config{Owner: fmt.Sprint("r", n), TTL: t.ttl, RenewInterval: t.interval}
		one, err = newLeasenodeOwner(target, &r.fleet, config)
	} else {
		e := &etcdReplica{fleet: &r.fleet, timing: t}
		e.client, err = target.Etcd()
		one = e
	}
	if err != nil {
		return nil, err
	}
	r.replicas = append(r.replicas, one)
	r.dialers = append(r.dialers, d)
	return one, nil
}

// dialer opens the connections of one replica, from its own address.
type dialer struct {
	source net.IP

	mu   sync.Mutex
	open map[string]int // the number of connections to each address that has any
}

func (d *dialer) dial(ctx context.Context, addr string) (net.Conn, error) {
	from := net.Dialer{LocalAddr: &net.TCPAddr{IP: d.source}}
	conn, err := from.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	d.count(addr, 1)
	return countedConn{conn, sync.OnceFunc(func() { d.count(addr, -1) })}, nil
}

func (d *dialer) count(addr string, change int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.open[addr] += change
	if d.open[addr] == 0 {
		delete(d.open, addr)
	}
}

// connected returns the number of nodes to which a connection is open.
func (d *dialer) connected() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.open)
}

type countedConn struct {
	net.Conn
	closed func()
}

func (c countedConn) Close() error {
	c.closed()
	return c.Conn.Close()
}

// etcdReplica holds a key in etcd by the rules of package holder. The client's KeepAlive cannot do that: it has a
// fixed interval, and counts the TTL from the response. So the replica sends the keepalives itself, but as KeepAlive
// does: on one stream, which it replaces when it fails.
type etcdReplica struct {
	client   *clientv3.Client
	fleet    *fleet
	timing   timing
	renewing sync.WaitGroup
	deadline atomic.Pointer[time.Time]
}

// acquire implements [owner]. No other replica wants the key, so a plain write stands in for a transaction.
func (e *etcdReplica) acquire(ctx context.Context, key string) error {
	ctx, cancel := context.WithTimeout(ctx, e.timing.usable())
	defer cancel()
	sent := time.Now()
	granted, err := e.client.Grant(ctx, int64(math.Ceil(e.timing.ttl.Seconds())))
	if err != nil {
		return err
	}
	if _, err := e.client.Put(ctx, key, "held", clientv3.WithLease(granted.ID)); err != nil {
		return err
	}
	e.fleet.held.Add(1)
	e.renewing.Go(func() {
		e.hold(e.client.Ctx(), clientv3.RetryLeaseClient(e.client), etcdGrant{int64(granted.ID), sent})
	})
	return nil
}

// etcdGrant is a lease, and when its latest successful grant or keepalive was sent.
type etcdGrant struct {
	id   int64
	sent time.Time
}

// hold renews a lease until it is fenced or ctx ends, and then counts the fence.
func (e *etcdReplica) hold(ctx context.Context, leases pb.LeaseClient, g etcdGrant) {
	defer e.fleet.countFence()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	fence := time.AfterFunc(e.timing.usable(), cancel)
	defer fence.Stop()
	var stream pb.Lease_LeaseKeepAliveClient
	for {
		deadline := g.sent.Add(e.timing.usable())
		e.deadline.Store(&deadline)
		fence.Reset(time.Until(deadline))
		if !wakeup.Sleep(ctx, time.Until(g.sent.Add(e.timing.interval))) {
			return
		}

		var err error
		if stream == nil {
			stream, err = leases.LeaseKeepAlive(ctx, grpc.WaitForReady(true))
		}
		sent := time.Now()
		var response *pb.LeaseKeepAliveResponse
		if err == nil {
			response, err = keepAlive(stream, g.id)
		}
		switch {
		case err != nil:
			stream = nil
			wakeup.Sleep(ctx, min(e.timing.interval, time.Second/2)) // KeepAlive waits half a second
		case response.GetTTL() <= 0: // expired
			return
		default:
			g.sent = sent
		}
	}
}

// keepAlive renews a lease once. After an error, the stream has ended.
func keepAlive(stream pb.Lease_LeaseKeepAliveClient, id int64) (*pb.LeaseKeepAliveResponse, error) {
	if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: id}); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return stream.Recv()
}

// remaining implements [replica].
func (e *etcdReplica) remaining() time.Duration {
	if deadline := e.deadline.Load(); deadline != nil {
		return time.Until(*deadline)
	}
	return 0
}

func (e *etcdReplica) Close() error {
	defer e.renewing.Wait()
	return e.client.Close()
}
