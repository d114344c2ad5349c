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
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/bubble"
)

// faultyLink connects n1 to n2 in memory.
type faultyLink struct {
	n1, n2 *Port
	ctx    context.Context
	wg     sync.WaitGroup
	hold   atomic.Pointer[hold]
}

// hold delays the responses on the connections that were dialed before a time.
type hold struct{ dialedBefore, until time.Time }

// fail delays all responses until d from now, on the existing connections and on those that are dialed within
// newFor. With a newFor of 0, new connections work immediately, as after a firewall has dropped the old ones.
func (l *faultyLink) fail(newFor, d time.Duration) {
	time.Sleep(time.Millisecond)
	l.hold.Store(&hold{dialedBefore: time.Now().Add(newFor), until: time.Now().Add(d)})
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
	bubble.Test(t, func(t *testing.T) {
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

// requester prepares one request, which n2 takes that long to serve, and returns a function that waits for its
// result. A raft request is sent immediately, and any other when that function is called.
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
		newFor, hold time.Duration
		want         error
	}{
		"slow peer":           {},
		"paused peer":         {newFor: 4 * time.Second, hold: 4 * time.Second},
		"retransmission":      {hold: 600 * time.Millisecond},
		"dropped connections": {hold: time.Hour, want: syscall.ECONNRESET},
		"healed partition":    {newFor: 3 * time.Second, hold: time.Hour, want: syscall.ECONNRESET},
	} {
		for _, purpose := range []Purpose{PurposeRaft, PurposeCall} {
			t.Run(name+"/"+string(purpose), func(t *testing.T) {
				withFaultyLink(t, func(t *testing.T, l *faultyLink) {
					idle := l.requester(t, PurposePing, 0)
					request := l.requester(t, purpose, time.Minute)
					l.fail(test.newFor, test.hold)
					healed := time.Now().Add(test.newFor)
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
		l.fail(0, 4*time.Second)
		assert.ErrorIs(t, ping(), errReplaced)
		assert.NoError(t, snapshot())
	})
}

func TestSilenceRestartsDialAfterPartition(t *testing.T) {
	withFaultyLink(t, func(t *testing.T, l *faultyLink) {
		l.fail(time.Second, time.Hour)
		began := time.Now()
		assert.NoError(t, l.requester(t, PurposePing, 0)())
		assert.Less(t, time.Since(began), 2*time.Second)
	})
}

// The outage ends before transferPause has passed, so there is no probe, and even the ping's connection
// survives.
func TestSilenceIsNotProbedWhileLongRequestProgresses(t *testing.T) {
	withFaultyLink(t, func(t *testing.T, l *faultyLink) {
		ping := l.requester(t, PurposePing, 0)
		snapshot := l.requester(t, PurposeRaft, time.Minute)
		time.Sleep(10 * time.Second)
		l.fail(0, 1400*time.Millisecond) // transferPause is 1500 ms
		assert.NoError(t, errors.Join(ping(), snapshot()))
	})
}
