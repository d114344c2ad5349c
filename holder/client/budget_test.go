package client_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/tap"
	"google.golang.org/grpc/test/bufconn"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests count all requests and dials of a client, in virtual time.

const (
	// burst is how many tokens ordinary calls can spend quickly, and reserve how many more renewals can.
	burst, reserve = 16, 6
	// maxPause is the longest time between two tokens, with jitter.
	maxPause = 1300 * time.Millisecond
	// settled is how long a client may take to connect to all nodes.
	settled = 5 * time.Second
)

// meteredCluster is three fake nodes, and a network that counts traffic and can fail.
type meteredCluster struct {
	store           lease.Store
	nodes           []*backend
	requests, dials atomic.Int64
	healthChecks    atomic.Int64 // among the requests

	mu    sync.Mutex
	hosts map[string]*host
}

type host struct {
	listener *bufconn.Listener
	conns    []*meteredConn
	refuses  bool // new connections
	frozen   bool // new connections receive nothing
}

type meteredConn struct {
	net.Conn
	dropped atomic.Bool
	closed  atomic.Bool
}

func (c *meteredConn) Read(b []byte) (int, error) {
	return firewalledConn{Conn: c.Conn, forgotten: c.dropped.Load}.Read(b)
}

func (c *meteredConn) Close() error {
	c.closed.Store(true)
	return c.Conn.Close()
}

func startMetered(t *testing.T) *meteredCluster {
	m := &meteredCluster{store: leasetest.NewMemory(lease.NewSystemClock()), hosts: map[string]*host{}}
	count := grpc.InTapHandle(func(ctx context.Context, info *tap.Info) (context.Context, error) {
		if !strings.Contains(info.FullMethodName, "CallStream") { // the fakes reject that, and the call is repeated
			m.requests.Add(1)
		}
		if strings.Contains(info.FullMethodName, "Health") {
			m.healthChecks.Add(1)
		}
		return ctx, nil
	})
	for _, id := range []string{"a", "b", "c"} {
		b := &backend{id: id, addr: id + ".invalid:7201", store: m.store}
		m.hosts[b.addr] = &host{listener: bufconn.Listen(1 << 16)}
		t.Cleanup(b.serve(m.hosts[b.addr].listener, count))
		m.nodes = append(m.nodes, b)
	}
	introduce(m.nodes)
	m.elect(m.nodes[0])
	return m
}

func (m *meteredCluster) elect(leader *backend) {
	for _, b := range m.nodes {
		b.set(func() { b.leader = wire.Leader{ID: leader.id, APIAddr: leader.addr} })
	}
}

// client returns a client that is given one node, and has to discover the others.
func (m *meteredCluster) client(t *testing.T) *client.Client {
	return dialWith(t, m.dial, []string{m.nodes[0].addr})
}

func dialWith(
	t *testing.T, dial func(context.Context, string) (net.Conn, error), endpoints []string, options ...client.Option,
) *client.Client {
	c, err := client.Dial(endpoints, append(options, client.WithDialer(dial))...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func (m *meteredCluster) dial(ctx context.Context, addr string) (net.Conn, error) {
	m.dials.Add(1)
	h := m.hosts[addr]
	raw, err := h.listener.DialContext(ctx)
	if err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if h.refuses {
		_ = raw.Close()
		return nil, syscall.ECONNREFUSED
	}
	conn := &meteredConn{Conn: raw}
	conn.dropped.Store(h.frozen)
	h.conns = append(h.conns, conn)
	return conn, nil
}

func (m *meteredCluster) change(nodes []*backend, change func(*host)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, b := range nodes {
		change(m.hosts[b.addr])
	}
}

func (m *meteredCluster) kill(nodes ...*backend) {
	m.change(nodes, func(h *host) {
		h.refuses = true
		for _, conn := range h.conns {
			_ = conn.Close()
		}
	})
}

func (m *meteredCluster) dropConnections(nodes ...*backend) {
	m.change(nodes, func(h *host) {
		for _, conn := range h.conns {
			conn.dropped.Store(true)
		}
	})
}

func (m *meteredCluster) freeze(nodes ...*backend) {
	m.change(nodes, func(h *host) { h.frozen = true })
	m.dropConnections(nodes...)
}

// restart ends all faults of the nodes.
func (m *meteredCluster) restart(nodes ...*backend) {
	m.kill(nodes...)
	m.change(nodes, func(h *host) { h.conns, h.refuses, h.frozen = nil, false, false })
	for _, b := range nodes {
		b.set(func() { b.fault = nil })
	}
}

func (m *meteredCluster) openConnections(b *backend) (n int) {
	m.change([]*backend{b}, func(h *host) {
		n = len(slices.DeleteFunc(slices.Clone(h.conns), func(c *meteredConn) bool { return c.closed.Load() }))
	})
	return n
}

// during returns the traffic while f runs.
func (m *meteredCluster) during(f func()) (requests, dials int) {
	r, d := m.requests.Load(), m.dials.Load()
	f()
	return int(m.requests.Load() - r), int(m.dials.Load() - d)
}

// Watch sends a position every two seconds, each subject to the node's fault.
func (b *backend) Watch(_ *leasepb.WatchRequest, stream leasepb.LeaseService_WatchServer) error {
	send := func(context.Context, any) (any, error) { return nil, nil }
	for ctx := stream.Context(); ctx.Err() == nil; wakeup.Sleep(ctx, 2*time.Second) {
		if _, err := b.intercept(ctx, nil, nil, send); err != nil {
			return err
		}
		_ = stream.Send(wire.UpdateToProto(lease.WatchUpdate{Position: positionAt(1)}))
	}
	return nil
}

// inBackground returns a context and a group for calls that run until the test ends.
func inBackground(t *testing.T) (context.Context, *sync.WaitGroup) {
	var all sync.WaitGroup
	t.Cleanup(all.Wait)
	return t.Context(), &all
}

// proxyTiming leaves at least 2.2 s to get a renewal through.
func proxyTiming() holder.Config {
	const ttl = protocol.ProxyTTL
	return holder.Config{TTL: ttl, RenewInterval: ttl / protocol.ProxyRenewalsPerTTL, Clock: lease.NewSystemClock()}
}

// holdSettled acquires key with a new holder, waits until the client is settled, and returns the lease's context.
func holdSettled(t *testing.T, c *client.Client, key string, config holder.Config) context.Context {
	held := acquire(t, newHolder(t, c, config), key).Context()
	time.Sleep(2 * settled)
	return held
}

// replica is a process that owns, awaits and watches many keys through one client.
type replica struct {
	keys            int
	working, fences atomic.Int64
	heardAt         []atomic.Int64 // when each waiter and watcher last got a response, in nanoseconds
}

// startReplica returns once the replica has been running for a while. It has keys of each kind: leases that are resumed
// after a fence, leases that are released and acquired again, waits, and watches.
func startReplica(t *testing.T, m *meteredCluster, keys int, config holder.Config) *replica {
	c := m.client(t)
	config.Clock = lease.NewSystemClock()
	h, err := holder.New(c, config)
	require.NoError(t, err)
	t.Cleanup(h.Close)
	ctx, all := inBackground(t)

	r := &replica{keys: keys, heardAt: make([]atomic.Int64, 2*keys)}
	work := func(ctx context.Context, _ *holder.Lease) error {
		r.working.Add(1)
		<-ctx.Done()
		r.working.Add(-1)
		r.fences.Add(1)
		return nil
	}
	for i := range keys {
		taken := fmt.Sprint("taken/", i)
		_, err := m.store.Acquire(ctx, lease.AcquireRequest{Key: taken, Owner: "other", TTL: time.Hour})
		require.NoError(t, err)
		all.Go(func() { _ = h.Run(ctx, fmt.Sprint("resumed/", i), work, holder.WithReacquire()) })
		all.Go(func() {
			for ctx.Err() == nil {
				_ = h.Run(ctx, fmt.Sprint("released/", i), work)
			}
		})
		all.Go(func() {
			heard := func(err error) {
				if lease.CodeOf(err) == lease.CodeHeld {
					r.heardAt[2*i].Store(time.Now().UnixNano())
				}
			}
			req := lease.AcquireRequest{Key: taken, Owner: "o", TTL: ttl, Wait: lease.MaxWait, OnAttempt: heard}
			for failures := 0; ctx.Err() == nil; failures++ {
				_, _ = c.Acquire(retry.Again(ctx, failures), req)
			}
		})
		all.Go(func() {
			for range c.Watch(ctx, lease.WatchRequest{Key: taken}) {
				r.heardAt[2*i+1].Store(time.Now().UnixNano())
			}
		})
	}
	time.Sleep(3 * settled)
	r.wantServedSince(t, time.Now().Add(-settled))
	return r
}

func (r *replica) wantServedSince(t *testing.T, since time.Time) {
	t.Helper()
	require.EqualValues(t, 2*r.keys, r.working.Load(), "keys with running work")
	for i := range r.heardAt {
		require.Greater(t, r.heardAt[i].Load(), since.UnixNano(), "last response to waiter or watcher %d", i)
	}
}

// If any kind of traffic bypassed the budget, it would add at least a request every few seconds.
func TestOutageCostsOneRequestPerSecond(t *testing.T) {
	testsize.Full(t, "simulates eight outages of ten minutes")
	for name, fail := range map[string]func(*meteredCluster){
		"no leader":  func(m *meteredCluster) { rejectWith(lease.ErrUnavailable, m.nodes...) },
		"overloaded": func(m *meteredCluster) { delayResponses(time.Hour, m.nodes...) },
		"killed":     func(m *meteredCluster) { m.kill(m.nodes...) },
		"frozen":     func(m *meteredCluster) { m.freeze(m.nodes...) },
	} {
		for _, keys := range []int{1, 40} {
			t.Run(fmt.Sprint(name, "/", keys), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					m := startMetered(t)
					r := startReplica(t, m, keys, holder.Config{})
					const onset, rest = 20, 580 // seconds
					fail(m)

					// Each key may send one more poll, or one first attempt after its fence.
					requests, dials := m.during(func() { time.Sleep(onset * time.Second) })
					assert.LessOrEqual(t, max(requests, dials), 3*keys+burst+reserve+2*onset, "in the onset")
					requests, dials = m.during(func() { time.Sleep(rest * time.Second) })
					const paid, renewals = rest + reserve, rest * 31 / 100
					assert.LessOrEqual(t, requests, paid+renewals, "requests")
					assert.LessOrEqual(t, dials, paid, "dials")
					if name == "no leader" || name == "overloaded" {
						assert.Zero(t, dials, "dials of nodes that respond")
					}

					m.restart(m.nodes...)
					restarted := time.Now()
					time.Sleep(5 * time.Second)
					r.wantServedSince(t, restarted)
				})
			})
		}
	}
}

// A client checks each silent connection only once, which no total shows. But with a depleted budget, the checks must
// wait for their tokens one by one.
func TestHealthChecksInOutageCostTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMetered(t)
		c := m.client(t)
		mustAcquire(t, c, lease.AcquireRequest{Key: "k", Owner: "o", TTL: ttl, Wait: time.Second})
		time.Sleep(settled)
		rejectWith(lease.ErrUnavailable, m.nodes...)
		ctx, all := inBackground(t)
		all.Go(func() { _, _ = c.Get(ctx, lease.GetRequest{Key: "k"}) })
		time.Sleep(30 * time.Second)

		m.freeze(m.nodes...)
		m.healthChecks.Store(0)
		total := 0
		for range 1500 {
			time.Sleep(10 * time.Millisecond)
			checks := int(m.healthChecks.Swap(0))
			require.LessOrEqual(t, checks, 1, "health checks in 10 ms")
			total += checks
		}
		assert.GreaterOrEqual(t, total, len(m.nodes), "health checks")
	})
}

// Behind a load balancer, some tokens go to new connections, each of which also carries a health check.
func TestOutageBehindLoadBalancerCostsOneRequestPerSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMetered(t)
		balance := func(ctx context.Context, _ string) (net.Conn, error) { return m.dial(ctx, m.nodes[0].addr) }
		c := dialWith(t, balance, []string{"balancer"}, client.WithFixedEndpoints())
		rejectWith(lease.ErrUnavailable, m.nodes...)
		ctx, all := inBackground(t)
		all.Go(func() { _, _ = c.Get(ctx, lease.GetRequest{Key: "k"}) })
		time.Sleep(20 * time.Second)
		requests, dials := m.during(func() { time.Sleep(600 * time.Second) })
		assert.LessOrEqual(t, dials, 600/4)
		assert.LessOrEqual(t, requests-dials, 600+reserve)
	})
}

// With 40 keys, the waits and watches need further connections.
func TestFailoverNeedsNoNewConnection(t *testing.T) {
	for name, fail := range map[string]func(*meteredCluster, ...*backend){
		"killed": (*meteredCluster).kill,
		"frozen": (*meteredCluster).freeze,
	} {
		for _, keys := range []int{1, 40} {
			t.Run(fmt.Sprint(name, "/", keys), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					m := startMetered(t)
					r := startReplica(t, m, keys, holder.Config{})
					m.change(m.nodes[1:], func(h *host) { h.refuses = true })
					steady, _ := m.during(func() { time.Sleep(10 * time.Second) })

					requests, dials := m.during(func() {
						fail(m, m.nodes[0])
						rejectWith(lease.ErrUnavailable, m.nodes[1:]...)
						time.Sleep(300 * time.Millisecond)
						m.elect(m.nodes[1])
						delayResponses(0, m.nodes[1:]...)
						time.Sleep(10 * time.Second)
					})
					r.wantServedSince(t, time.Now().Add(-3*time.Second))
					assert.Zero(t, r.fences.Load(), "fences")
					assert.LessOrEqual(t, requests, steady+4*keys+burst+reserve, "requests")
					assert.LessOrEqual(t, dials, 2*burst, "dials of the failed node")
				})
			})
		}
	}
}

func TestDroppedConnectionsFenceNothing(t *testing.T) {
	for _, dropped := range []int{1, 3} {
		for _, keys := range []int{1, 40} {
			t.Run(fmt.Sprint(dropped, "/", keys), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					m := startMetered(t)
					r := startReplica(t, m, keys, proxyTiming())
					steady, _ := m.during(func() { time.Sleep(30 * time.Second) })
					requests, dials := m.during(func() {
						m.dropConnections(m.nodes[:dropped]...)
						time.Sleep(30 * time.Second)
					})
					r.wantServedSince(t, time.Now().Add(-3*time.Second))
					assert.Zero(t, r.fences.Load(), "fences")
					assert.LessOrEqual(t, requests, steady+5*keys+2*(burst+reserve), "requests")
					assert.LessOrEqual(t, dials, 3*dropped, "dials")
				})
			})
		}
	}
}

// Every renewal takes longer than the interval, so the holder would like to overlap them all.
func TestSlowRenewalsAreNotDoubled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMetered(t)
		h := newHolder(t, m.client(t), proxyTiming())
		l := acquire(t, h, testKey)
		time.Sleep(settled)
		steady, _ := m.during(func() { time.Sleep(time.Minute) })
		delayResponses(400*time.Millisecond, m.nodes...)
		slow, _ := m.during(func() { time.Sleep(time.Minute) })
		assert.LessOrEqual(t, slow, steady*115/100+60+burst)
		assert.NoError(t, l.Check())
		assert.Zero(t, h.Stats().Failed, "failed requests")
	})
}

func TestStandingConnectionsAreOnlyForClientsThatNeedThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMetered(t)
		reader := m.client(t)
		timeGet(t, reader)
		time.Sleep(time.Minute)
		assert.EqualValues(t, 1, m.dials.Load(), "dials of a client that has only read")
		require.NoError(t, reader.Close())

		command := m.client(t)
		mustAcquire(t, command, acquireK)
		time.Sleep(100 * time.Millisecond)
		assert.EqualValues(t, 2, m.dials.Load(), "dials after one acquire")

		// A node with a policy trusts a connection only after a request.
		requests, dials := m.during(func() { time.Sleep(settled) })
		assert.Equal(t, []int{2, 2}, []int{requests, dials}, "requests and dials for the other two nodes")
	})
}

func TestClientsSpreadTheirReconnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMetered(t)
		const clients = 100
		for i := range clients {
			mustAcquire(t, m.client(t), lease.AcquireRequest{Key: fmt.Sprint(i), Owner: "o", TTL: time.Minute})
		}
		time.Sleep(3 * settled)
		restarted := m.nodes[2]
		m.restart(restarted)
		for range settled / (250 * time.Millisecond) {
			_, dials := m.during(func() { time.Sleep(250 * time.Millisecond) })
			assert.LessOrEqual(t, dials, clients/3, "dials in a quarter of a second")
		}
		assert.Equal(t, clients, m.openConnections(restarted))
	})
}

// A client behind a load balancer discovers the members, although it cannot reach them.
func TestUnreachableMembersGetNoRetries(t *testing.T) {
	for members, block := range map[string]func(context.Context) error{
		"refuse":       func(context.Context) error { return syscall.ECONNREFUSED },
		"drop packets": func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
	} {
		for name, call := range map[string]func(context.Context, *client.Client){
			"get":    func(ctx context.Context, c *client.Client) { _, _ = c.Get(ctx, lease.GetRequest{Key: "k"}) },
			"status": func(ctx context.Context, c *client.Client) { _, _ = c.Status(ctx) },
			"backup": func(ctx context.Context, c *client.Client) { _ = c.Backup(ctx, io.Discard) },
			"watch": func(ctx context.Context, c *client.Client) {
				for range c.Watch(ctx, lease.WatchRequest{Key: "k"}) {
				}
			},
		} {
			t.Run(members+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					m := startMetered(t)
					c := dialWith(t, func(ctx context.Context, addr string) (net.Conn, error) {
						if addr != "balancer" {
							return nil, block(ctx)
						}
						return m.dial(ctx, m.nodes[0].addr)
					}, []string{"balancer"})
					mustAcquire(t, c, acquireK)
					time.Sleep(time.Minute)

					// The budget grants a token a second. An even share of them would be a quarter.
					m.kill(m.nodes[0])
					const outage = 300 // seconds
					_, dials := m.during(func() { call(timeoutContext(t, outage*time.Second), c) })
					assert.Greater(t, dials, outage/2, "dials of the load balancer")
				})
			})
		}
	}
}

// The load balancer has led to a node that hangs, so only a new connection to it helps.
func TestUnreachableMembersDelayNoRepair(t *testing.T) {
	for range 20 { // a check chooses its address at random
		synctest.Test(t, func(t *testing.T) {
			m := startMetered(t)
			var target atomic.Int64
			c := dialWith(t, func(ctx context.Context, addr string) (net.Conn, error) {
				if addr != "balancer" {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return m.dial(ctx, m.nodes[target.Load()].addr)
			}, []string{"balancer"})
			held := holdSettled(t, c, testKey, proxyTiming())
			target.Store(1)
			m.freeze(m.nodes[0])
			time.Sleep(2 * proxyTiming().TTL)
			require.NoError(t, context.Cause(held))
		})
	}
}

func TestUnreachableMemberIsDialedAheadOfWaitingCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMetered(t)
		m.kill(m.nodes[1:]...)
		c := dialWith(t, m.dial, []string{m.nodes[0].addr})
		holdSettled(t, c, testKey, proxyTiming())
		m.kill(m.nodes[0])
		var calls sync.WaitGroup
		defer calls.Wait()
		ctx := timeoutContext(t, time.Hour)
		for range 100 {
			calls.Go(func() { _, _ = c.Get(ctx, lease.GetRequest{Key: "k"}) })
		}
		time.Sleep(20 * time.Second)

		// A pass begins within 4.5 s of the previous one, which takes as long. The rest is for the budget to recover.
		m.restart(m.nodes[1:]...)
		assert.Less(t, timeGet(t, c), 30*time.Second)
	})
}

func TestUnreachableMemberIsUsedOnceItResponds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMetered(t)
		m.kill(m.nodes[1:]...)
		c := m.client(t)
		holdSettled(t, c, testKey, proxyTiming())
		m.restart(m.nodes[1:]...)
		time.Sleep(2 * settled)

		// From now on, calls reconnect to it themselves, even after a dial has failed.
		m.kill(m.nodes...)
		_, err := c.Get(timeoutContext(t, 100*time.Millisecond), lease.GetRequest{Key: "k"})
		require.Error(t, err)
		m.restart(m.nodes[1:]...)
		assert.Less(t, timeGet(t, c), 500*time.Millisecond)
	})
}

func TestCallsThatNeedNoLeaderEarnNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMetered(t)
		c := m.client(t)
		rejectWith(lease.ErrUnavailable, m.nodes...)
		ctx, all := inBackground(t)
		all.Go(func() { _, _ = c.Get(ctx, lease.GetRequest{Key: "k"}) })
		for range 600 {
			_, err := c.Status(ctx)
			require.NoError(t, err)
			time.Sleep(50 * time.Millisecond)
		}
		assert.LessOrEqual(t, totalCalls(m.nodes), 30+burst+reserve+1, "attempts in 30 s")
	})
}

// saturatedStore rejects all acquires of keys other than testKey.
type saturatedStore struct{ lease.Store }

func (s saturatedStore) Acquire(ctx context.Context, r lease.AcquireRequest) (lease.Result, error) {
	if r.Key != testKey {
		return lease.Result{}, &lease.ExhaustedError{Resource: "leases", RetryAfter: time.Second}
	}
	return s.Store.Acquire(ctx, r)
}

// Most of the rejected acquires get no token for many TTLs.
func TestRejectedAcquiresDelayNoOtherRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMetered(t)
		for _, b := range m.nodes {
			b.store = saturatedStore{m.store}
		}
		c := m.client(t)
		holdSettled(t, c, testKey, proxyTiming())
		h := newHolder(t, c, proxyTiming())
		var acquires sync.WaitGroup
		defer acquires.Wait()
		for i := range 100 {
			acquires.Go(func() {
				_, err := h.Acquire(timeoutContext(t, time.Minute), fmt.Sprint(i))
				assert.Equal(t, lease.CodeExhausted, lease.CodeOf(err), err)
			})
		}
		time.Sleep(30 * time.Second)

		m.restart(m.nodes[1])
		time.Sleep(settled)
		assert.Equal(t, 1, m.openConnections(m.nodes[1]), "connections to the restarted node")
		m.elect(m.nodes[1])
		m.kill(m.nodes[0])
		assert.Less(t, timeGet(t, c), 500*time.Millisecond)
	})
}

func TestElectionCostsNoHandshakeWithFixedEndpoints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startMetered(t)
		endpoints := []string{m.nodes[0].addr, m.nodes[1].addr, m.nodes[2].addr}
		holdSettled(t, dialWith(t, m.dial, endpoints, client.WithFixedEndpoints()), testKey, proxyTiming())
		rejectWith(lease.ErrUnavailable, m.nodes...)
		_, dials := m.during(func() { time.Sleep(2 * time.Second) })
		assert.Zero(t, dials)
		delayResponses(0, m.nodes...)
	})
}
