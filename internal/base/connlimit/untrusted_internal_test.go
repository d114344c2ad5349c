package connlimit

import (
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"
)

// Callers without credentials must not be able to use up a node's CPU, for example with TLS handshakes. So until a
// connection has authenticated (Trust), it pays for each "step" from a budget of CPU time. A step is a read, a write or
// a part of a handshake, and waits while the budget is empty.
//
// A port has two budgets: one for "known" addresses, from which a caller has authenticated before, and one for all
// others. A budget is a token bucket. It also has "slots", which limit how many handshakes compute at once.
//
// The tests run on a fake clock, so a duration of zero means that a caller has not had to wait.

const (
	// testCores pays for 100 steps of a millisecond per second. One address gets 75 of them.
	testCores = 0.1
	// balancer is an address that valid callers and attackers share, as behind a load balancer.
	balancer = "10.0.0.1"
)

// testPort is a pool on the fake clock, whose budgets have testCores and one slot.
type testPort struct {
	*testing.T
	pool     *Pool
	pipes    pipeListener
	listener net.Listener
	tasks    sync.WaitGroup
}

// withPort runs test with a new port, and then checks that no connection, waiter or handshake slot has leaked.
func withPort(t *testing.T, l limits, test func(*testPort)) {
	synctest.Test(t, func(t *testing.T) {
		p := &testPort{
			T:     t,
			pool:  newPool(l, hclog.NewNullLogger()),
			pipes: pipeListener{conns: make(chan net.Conn, 1)},
		}
		p.pool.budgets.known = newBudget(testCores, 1)
		p.pool.budgets.unknown = newBudget(testCores, 1)
		began := time.Now()
		p.setCPUTime(func() time.Duration { return time.Since(began) }) // a sleep counts as computing
		p.listener = p.pool.Limit(p.pipes)
		t.Cleanup(func() {
			p.tasks.Wait()
			require.Empty(t, p.pool.sources)
			require.Zero(t, p.pool.budgets.known.queued()+p.pool.budgets.unknown.queued())
			require.Equal(t, 2, p.pool.budgets.known.freeSlots+p.pool.budgets.unknown.freeSlots)
		})
		test(p)
	})
}

func (p *testPort) setCPUTime(read func() time.Duration) {
	p.pool.budgets.known.cpuTime = read
	p.pool.budgets.unknown.cpuTime = read
}

// roomy returns connection limits that no test reaches.
func roomy() limits { return limits{total: 10_000, perAddress: 2000, maxUntrusted: maxUntrusted} }

func (p *testPort) accept(host string) *Conn {
	p.pipes.connect(host)
	conn, err := p.listener.Accept()
	require.NoError(p, err)
	p.Cleanup(func() { _ = conn.Close() })
	return Of(conn)
}

// flood opens 200 connections, number i from the address host(i), and repeats step on each until the test ends. It
// returns a counter of the completed steps.
func (p *testPort) flood(host func(int) string, step func(*Conn) error) *atomic.Int64 {
	var steps atomic.Int64
	for i := range 200 {
		c := p.accept(host(i))
		p.tasks.Go(func() {
			for p.Context().Err() == nil && step(c) == nil {
				steps.Add(1)
			}
		})
	}
	return &steps
}

// authenticate connects as a valid caller, which makes host a known address. It returns how long the caller has
// waited in the 20 small steps that precede its authentication.
func (p *testPort) authenticate(host string) time.Duration {
	c := p.accept(host)
	began := time.Now()
	for range 20 {
		require.NoError(p, c.ChargeTransfer(100))
	}
	c.Trust()
	return time.Since(began)
}

func oneAddress(int) string      { return balancer }
func manyAddresses(i int) string { return fmt.Sprint("10.0.1.", i) }

// transfer is a step that costs a millisecond: stepCost (50 µs) for the step itself, and as much again for every
// stepBytes of data.
func transfer(c *Conn) error { return c.ChargeTransfer(19 * stepBytes) }

// handshake is a step that computes for a millisecond.
func handshake(c *Conn) error {
	return c.Handshake(func() error {
		time.Sleep(time.Millisecond)
		return nil
	})
}

// denialOnTrustedConn is a request with invalid credentials, which costs a millisecond. Its connection is trusted,
// because a load balancer also uses it for valid callers.
func denialOnTrustedConn(c *Conn) error {
	c.Trust()
	granted := c.ChargeRequest(time.Millisecond - stepCost)
	if !granted {
		return errOverBudget
	}
	return nil
}

// A flood gets 75 steps per second from one address, and 100 from many. An IPv6 network counts as one address.
func TestBudgetLimitsAddressAndTotal(t *testing.T) {
	for name, step := range map[string]func(*Conn) error{"transfers": transfer, "handshakes": handshake} {
		for _, from := range []struct {
			name      string
			host      func(int) string
			perSecond int
		}{
			{"one address", oneAddress, 75},
			{"one IPv6 network", func(i int) string { return fmt.Sprint("2001:db8::", i) }, 75},
			{"many addresses", manyAddresses, 100},
		} {
			t.Run(name+" from "+from.name, func(t *testing.T) {
				withPort(t, roomy(), func(p *testPort) { p.checkRate(p.flood(from.host, step), from.perSecond) })
			})
		}
	}
}

func TestBudgetLimitsDenialsOnSharedConnections(t *testing.T) {
	withPort(t, roomy(), func(p *testPort) {
		p.authenticate(balancer)
		p.checkRate(p.flood(oneAddress, denialOnTrustedConn), 75)
	})
}

// checkRate checks that a flood makes about perSecond steps per second, over a minute.
func (p *testPort) checkRate(steps *atomic.Int64, perSecond int) {
	time.Sleep(2 * time.Second) // until the flood has used up what the budget had saved
	steps.Store(0)
	const seconds = 60
	time.Sleep(seconds * time.Second)

	// New connections may overdraw the budget by startingCredit, which pays for some extra steps.
	extraSteps := int(startingCredit / time.Millisecond)
	require.LessOrEqual(p, int(steps.Load()), seconds*(perSecond+2)+extraSteps)
	require.Greater(p, int(steps.Load()), seconds*perSecond*2/3, "a first step also pays for its connection")
}

// A flood comes from the same address as the valid callers. A new caller must still authenticate quickly, and one that
// has already authenticated must not wait at all.
func TestBudgetServesValidCallerAtFloodingAddress(t *testing.T) {
	withPort(t, roomy(), func(p *testPort) {
		established := p.accept(balancer)
		established.Trust()
		p.flood(oneAddress, transfer)
		time.Sleep(time.Minute)
		require.Less(p, p.authenticate(balancer), 500*time.Millisecond)
		began := time.Now()
		require.NoError(p, transfer(established))
		require.Zero(p, time.Since(began))
	})
}

// A flood from strangers must not delay an address from which a caller has authenticated before.
func TestBudgetOfKnownAddressesIsSeparate(t *testing.T) {
	withPort(t, roomy(), func(p *testPort) {
		p.authenticate(balancer)
		p.flood(manyAddresses, handshake)
		time.Sleep(time.Second)
		require.Zero(p, p.authenticate(balancer))
	})
}

// A member's address also becomes known when this node dials it, which the node reports with ExpectMember.
func TestBudgetKnowsAMemberThatWasDialed(t *testing.T) {
	withPort(t, roomy(), func(p *testPort) {
		limiter := &Limiter{pools: map[Port]*Pool{Peer: p.pool}}
		limiter.ExpectMember(&net.TCPAddr{IP: net.ParseIP(balancer), Port: 7101})
		p.flood(manyAddresses, handshake)
		time.Sleep(2 * time.Second)
		require.Zero(p, p.authenticate(balancer))
	})
}

// Two addresses keep the budget overdrawn. A third connects only every 2 s, like a health probe, and must not
// wait for their debt to be repaid.
func TestBudgetServesAQuietAddressBetweenExpensiveHandshakes(t *testing.T) {
	withPort(t, roomy(), func(p *testPort) {
		for i := range 2 {
			c := p.accept(manyAddresses(i))
			p.tasks.Go(func() {
				for p.Context().Err() == nil {
					c.ChargeRequest(maxMeasuredCost)
				}
			})
		}
		time.Sleep(20 * time.Second)
		for range 10 {
			began := time.Now()
			require.NoError(p, handshake(p.accept(balancer)))
			require.Less(p, time.Since(began), 500*time.Millisecond, "a probe times out after 2 s")
			time.Sleep(2 * time.Second)
		}
	})
}

// A handshake releases its slot during a write. It must still pay if it then computes without reading first.
func TestHandshakeIsChargedAfterAWrite(t *testing.T) {
	withPort(t, roomy(), func(p *testPort) {
		c := p.accept(balancer)
		require.NoError(p, c.Handshake(func() error {
			_ = c.SetWriteDeadline(time.Now())
			_, _ = c.Write([]byte("HelloRetryRequest"))
			time.Sleep(5 * time.Millisecond)
			return nil
		}))
		require.GreaterOrEqual(p, c.meter.spent, 5*time.Millisecond)
	})
}

// The other tests replace the budget's reading of the CPU time. If the real one stood still, all handshakes would be
// free.
func TestBudgetCPUTimeAdvances(t *testing.T) {
	cpuTime := newBudget(testCores, 1).cpuTime
	before := cpuTime()
	deadline := time.Now().Add(time.Minute)
	for cpuTime()-before < 10*time.Millisecond {
		require.True(t, time.Now().Before(deadline))
	}
}

// The handshake takes 100 ms, but the process uses no CPU time, as if it were paused.
func TestHandshakeIsNotChargedForAPause(t *testing.T) {
	withPort(t, roomy(), func(p *testPort) {
		p.setCPUTime(func() time.Duration { return 0 })
		c := p.accept(balancer)
		require.NoError(p, c.Handshake(slowStep))
		require.Less(p, c.meter.spent, time.Millisecond)
	})
}

// Ten slow handshakes overdraw the budget, and none of them has authenticated, so nothing is refunded. The last
// connection must still take its next step immediately. Otherwise it could time out, and so could every retry.
func TestBudgetLetsStartedHandshakesFinish(t *testing.T) {
	withPort(t, roomy(), func(p *testPort) {
		var c *Conn
		for range 10 {
			c = p.accept(balancer)
			require.NoError(p, c.Handshake(slowStep))
		}
		began := time.Now()
		require.NoError(p, c.ChargeTransfer(1))
		require.Zero(p, time.Since(began))
	})
}

func slowStep() error {
	time.Sleep(100 * time.Millisecond)
	return nil
}

// A caller that authenticates gets its charges back. Without that, these 500 callers would empty the budget.
func TestBudgetRefundsValidCallers(t *testing.T) {
	withPort(t, roomy(), func(p *testPort) {
		for range 500 {
			require.Zero(p, p.authenticate(balancer))
		}
	})
}

// Three handshakes share one slot. Each must pass it on when it begins to wait for its client.
func TestHandshakeHoldsSlotOnlyWhileItComputes(t *testing.T) {
	withPort(t, roomy(), func(p *testPort) {
		var begun atomic.Int32
		computed := make(chan struct{})
		for i := range 3 {
			c := p.accept(manyAddresses(i))
			p.tasks.Go(func() {
				_ = c.Handshake(func() error {
					begun.Add(1)
					<-computed
					_, err := io.ReadAll(c) // the client stalls
					return err
				})
			})
		}
		synctest.Wait()
		require.EqualValues(p, 1, begun.Load())
		close(computed)
		synctest.Wait()
		require.EqualValues(p, 3, begun.Load())
	})
}

// A pool makes room for a new connection by closing ("evicting") an untrusted one. In each case, the fifth connection
// exceeds a different limit. The pool must pick the address with the most untrusted connections, which is balancer, and
// close the oldest of those after rejectionTime.
func TestPoolEvictsOldestUntrustedConnection(t *testing.T) {
	for name, c := range map[string]struct {
		limits   limits
		newcomer string
	}{
		"full address":       {limits{total: 100, perAddress: 3, maxUntrusted: 100}, balancer},
		"full pool":          {limits{total: 4, perAddress: 4, maxUntrusted: 100}, "10.0.0.3"},
		"too many untrusted": {limits{total: 100, perAddress: 100, maxUntrusted: 3}, "10.0.0.3"},
	} {
		t.Run(name, func(t *testing.T) {
			withPort(t, c.limits, func(p *testPort) {
				bystander := p.accept("10.0.0.2")
				trusted := p.accept(balancer)
				trusted.Trust()
				oldest := p.accept(balancer)
				younger := p.accept(balancer)
				newcomer := p.accept(c.newcomer)
				time.Sleep(rejectionTime)
				synctest.Wait()
				require.False(p, isOpen(oldest))
				for _, conn := range []*Conn{bystander, trusted, younger, newcomer} {
					require.True(p, isOpen(conn))
				}
			})
		})
	}
}

// A second connection evicts the first. But the first authenticates before rejectionTime has passed, and so stays open.
func TestPoolKeepsEvictedConnectionThatAuthenticatesInTime(t *testing.T) {
	withPort(t, limits{total: 100, perAddress: 100, maxUntrusted: 1}, func(p *testPort) {
		evicted := p.accept(balancer)
		p.accept(balancer)
		evicted.Trust()
		time.Sleep(2 * rejectionTime)
		require.True(p, isOpen(evicted))
	})
}

// isOpen relies on a pipe rejecting deadlines once it is closed.
func isOpen(c *Conn) bool { return c.SetDeadline(time.Time{}) == nil }
