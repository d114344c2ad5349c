package peer

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A firewall can drop a connection without a reset. So when a connection falls silent, the port probes the peer on a
// new one. If the probe gets a response, the port resets the silent connections. If not, the peer is paused or
// partitioned, and new connections would not help. These tests run in virtual time.

// faultyLink connects n1 to n2 in memory.
type faultyLink struct {
	n1, n2 *Port
	ctx    context.Context
	wg     sync.WaitGroup
	hold   atomic.Pointer[hold]
}

// hold delays the responses on the connections that were dialed before a time.
type hold struct{ dialedBefore, until time.Time }

// outage describes a failure of a faultyLink.
type outage struct {
	// silentFor is how long the affected connections get no response.
	silentFor time.Duration
	// hitsDialsFor is how long new connections are affected too. With 0, only the existing ones are, as when a firewall
	// has dropped them.
	hitsDialsFor time.Duration
}

// fail starts an outage.
func (l *faultyLink) fail(o outage) {
	time.Sleep(time.Millisecond)
	l.hold.Store(&hold{dialedBefore: time.Now().Add(o.hitsDialsFor), until: time.Now().Add(o.silentFor)})
}

func (l *faultyLink) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-l.ctx.Done():
	}
}

type heldConn struct {
	net.Conn
	link     *faultyLink
	dialedAt time.Time
}

func (c heldConn) Write(b []byte) (int, error) {
	if h := c.link.hold.Load(); h != nil && c.dialedAt.Before(h.dialedBefore) {
		c.link.sleep(time.Until(h.until))
	}
	return c.Conn.Write(b)
}

func withFaultyLink(t *testing.T, test func(*testing.T, *faultyLink)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		l := &faultyLink{ctx: ctx}
		l.n1, l.n2 = offlinePair(t)
		l.n1.cfg.AddrOf = func(name string) (string, bool) { return name, true }
		l.n1.cfg.Dial = func(context.Context, string) (net.Conn, error) {
			dialed, accepted := net.Pipe()
			l.wg.Go(func() { l.n2.serveConn(heldConn{accepted, l, time.Now()}) })
			return dialed, nil
		}
		defer func() {
			cancel()
			_ = l.n1.Close()
			_ = l.n2.Close()
			l.wg.Wait()
		}()
		test(t, l)
	})
}

// requester prepares one request from n1 on a connection of its own, and returns a function that waits for its result.
// n2 takes the time serving to respond. A raft request is sent immediately, and any other when that function is called.
func (l *faultyLink) requester(t *testing.T, purpose Purpose, serving time.Duration) func() error {
	if purpose == PurposeRaft {
		from := NewTransport(l.n1, hclog.NewNullLogger())
		to := NewTransport(l.n2, hclog.NewNullLogger())
		from.SetTermFunc(func() uint64 { return 1 })
		l.wg.Go(func() {
			rpc := <-to.Consumer()
			l.sleep(serving)
			rpc.Respond(&raft.TimeoutNowResponse{}, nil)
			<-l.ctx.Done()
			_ = from.Close()
			_ = to.Close()
		})
		result := make(chan error, 1)
		l.wg.Go(func() { result <- from.TimeoutNow("n2", "n2", &raft.TimeoutNowRequest{}, &raft.TimeoutNowResponse{}) })
		return func() error { return <-result }
	}
	dialed, err := l.n1.Dial(l.ctx, "n2", purpose)
	require.NoError(t, err)
	accepted, err := l.n2.Listener(purpose).Accept()
	require.NoError(t, err)
	l.wg.Go(func() {
		_, _ = accepted.Read([]byte{0})
		l.sleep(serving)
		_, _ = accepted.Write([]byte{0})
	})
	return func() error {
		_, sendErr := dialed.Write([]byte{0})
		_, err := io.ReadFull(dialed, []byte{0})
		return errors.Join(sendErr, err)
	}
}

// One connection carries a request that takes a minute, and another is idle. If they stay blocked while new
// ones work, both must be reset within a second. Otherwise both must survive.
func TestSilenceReplacesConnectionsOnlyIfNewOneResponds(t *testing.T) {
	for name, test := range map[string]struct {
		outage outage
		want   error
	}{
		"slow peer":           {},
		"paused peer":         {outage: outage{silentFor: 4 * time.Second, hitsDialsFor: 4 * time.Second}},
		"retransmission":      {outage: outage{silentFor: 600 * time.Millisecond}},
		"dropped connections": {outage: outage{silentFor: time.Hour}, want: syscall.ECONNRESET},
		"healed partition": {
			outage: outage{silentFor: time.Hour, hitsDialsFor: 3 * time.Second},
			want:   syscall.ECONNRESET,
		},
	} {
		for _, purpose := range []Purpose{PurposeRaft, PurposeCall} {
			t.Run(name+"/"+string(purpose), func(t *testing.T) {
				withFaultyLink(t, func(t *testing.T, l *faultyLink) {
					idle := l.requester(t, PurposePing, 0)
					request := l.requester(t, purpose, time.Minute)
					l.fail(test.outage)
					healed := time.Now().Add(test.outage.hitsDialsFor)
					err := request()
					assert.ErrorIs(t, idle(), test.want)
					if test.want == nil {
						assert.NoError(t, err)
						assert.GreaterOrEqual(t, time.Since(healed), time.Second)
					} else {
						assert.ErrorContains(t, err, errReplaced.Error()) // raft's codec does not wrap
						assert.Less(t, time.Since(healed), time.Second)
					}
				})
			})
		}
	}
}

// A request that has run for 10 s may be silent for 5 s. So an outage of 4 s resets only the ping's connection.
func TestSilenceSparesLongRequest(t *testing.T) {
	withFaultyLink(t, func(t *testing.T, l *faultyLink) {
		ping := l.requester(t, PurposePing, 0)
		snapshot := l.requester(t, PurposeRaft, time.Minute)
		time.Sleep(10 * time.Second)
		l.fail(outage{silentFor: 4 * time.Second})
		assert.ErrorIs(t, ping(), errReplaced)
		assert.NoError(t, snapshot())
	})
}

func TestSilenceRestartsDialAfterPartition(t *testing.T) {
	withFaultyLink(t, func(t *testing.T, l *faultyLink) {
		l.fail(outage{silentFor: time.Hour, hitsDialsFor: time.Second})
		began := time.Now()
		assert.NoError(t, l.requester(t, PurposePing, 0)())
		assert.Less(t, time.Since(began), 2*time.Second)
	})
}

// A long request, such as a snapshot, can saturate the link, so the port does not probe for transferPause after it has
// made progress. This outage is shorter than that, so even the ping's connection survives.
func TestSilenceIsNotProbedWhileLongRequestProgresses(t *testing.T) {
	withFaultyLink(t, func(t *testing.T, l *faultyLink) {
		ping := l.requester(t, PurposePing, 0)
		snapshot := l.requester(t, PurposeRaft, time.Minute)
		time.Sleep(10 * time.Second)
		l.fail(outage{silentFor: 1400 * time.Millisecond}) // transferPause is 1500 ms
		assert.NoError(t, errors.Join(ping(), snapshot()))
	})
}

// starvedConn is the accepting side of a connection to a node that takes a second of its only CPU for each handshake,
// even if the caller has given up.
type starvedConn struct {
	net.Conn
	link *faultyLink
	cpu  chan struct{}
	paid bool
}

func (c *starvedConn) Write(b []byte) (int, error) {
	if isKnock := len(b) == 1; !isKnock && !c.paid {
		c.paid = true
		c.cpu <- struct{}{}
		c.link.sleep(time.Second)
		<-c.cpu
	}
	return c.Conn.Write(b)
}

// Every dial is slow enough to count as silent. The probes must leave the peer enough time to serve the dials.
func TestSilenceProbesDoNotOverwhelmSlowPeer(t *testing.T) {
	withFaultyLink(t, func(t *testing.T, l *faultyLink) {
		cpu := make(chan struct{}, 1)
		l.n1.cfg.Dial = func(context.Context, string) (net.Conn, error) {
			dialed, accepted := net.Pipe()
			l.wg.Go(func() { l.n2.serveConn(&starvedConn{Conn: accepted, link: l, cpu: cpu}) })
			return dialed, nil
		}
		began := time.Now()
		for range 60 {
			require.NoError(t, l.requester(t, PurposePing, 0)())
		}
		assert.Less(t, time.Since(began), 80*time.Second)
	})
}
