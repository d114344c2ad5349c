package pace_test

import (
	"context"
	"io"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/pipenet"
	"github.com/leasenode/leasenode/proxy/internal/pace"
)

const (
	round    = 10 * time.Millisecond
	perRound = 64
)

// machine runs one queue on the fake clock.
type machine struct {
	*pace.Queue
	ctx   context.Context
	tasks sync.WaitGroup
}

type timing struct{ round, timeout time.Duration }

func simulate(t *testing.T, timing timing, test func(*testing.T, *machine)) {
	synctest.Test(t, func(t *testing.T) {
		pacer := pace.New(1)
		m := &machine{Queue: pacer.NewQueue(timing.timeout), ctx: t.Context()}
		m.tasks.Go(func() {
			pacer.Run(m.ctx, func() float64 {
				time.Sleep(timing.round)
				return 1
			})
		})
		t.Cleanup(m.tasks.Wait)
		test(t, m)
	})
}

// flood keeps that many callers waiting, and counts the cost that they are served.
func (m *machine) flood(callers int, cost pace.Cost, flow func() *pace.Flow) *atomic.Int64 {
	served := new(atomic.Int64)
	for range callers {
		m.tasks.Go(func() {
			for m.ctx.Err() == nil && m.Wait(flow(), cost) {
				served.Add(int64(cost))
			}
		})
	}
	return served
}

func newFlow() *pace.Flow { return new(pace.Flow) }

func TestLoneFlowGetsWholeRounds(t *testing.T) {
	simulate(t, timing{round: round}, func(t *testing.T, m *machine) {
		served := m.flood(1, 1, sync.OnceValue(newFlow))
		time.Sleep(10*round - round/2)
		require.EqualValues(t, 10*perRound, served.Load())
	})
}

func TestBusyFlowsGetEqualCosts(t *testing.T) {
	simulate(t, timing{round: round}, func(t *testing.T, m *machine) {
		large, small := m.flood(200, 4, sync.OnceValue(newFlow)), m.flood(perRound, 1, sync.OnceValue(newFlow))
		time.Sleep(100 * round)
		require.InEpsilon(t, large.Load(), small.Load(), 0.05)
	})
}

func TestQuietFlowGoesFirst(t *testing.T) {
	simulate(t, timing{round: round}, func(t *testing.T, m *machine) {
		for range 10 * perRound {
			m.flood(1, 1, sync.OnceValue(newFlow))
		}
		time.Sleep(400 * round)
		quiet, began := newFlow(), time.Now()
		for range 5 {
			m.Wait(quiet, 1)
		}
		require.LessOrEqual(t, time.Since(began), 5*round)
	})
}

func TestNewFlowsDoNotStarveABusyOne(t *testing.T) {
	simulate(t, timing{round: round}, func(t *testing.T, m *machine) {
		m.flood(2*perRound, 1, newFlow)
		time.Sleep(round)
		served := m.flood(1, 1, sync.OnceValue(newFlow))
		time.Sleep(100 * round)
		require.Greater(t, served.Load(), int64(15))
	})
}

func TestTimeoutNeedsABacklog(t *testing.T) {
	for name, c := range map[string]struct {
		round           time.Duration
		callers, failed int64
	}{
		"backlog":        {round, 110, 9},
		"paused process": {time.Minute, 20, 0},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, timing{round: c.round, timeout: time.Second}, func(t *testing.T, m *machine) {
				var callers sync.WaitGroup
				var failed atomic.Int64
				for range c.callers {
					callers.Go(func() {
						if !m.Wait(newFlow(), perRound) {
							failed.Add(1)
						}
					})
				}
				callers.Wait()
				require.Equal(t, c.failed, failed.Load())
			})
		})
	}
}

func TestCatchUpWaitsForRunnableGoroutinesButNotForever(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	r, err := pace.OpenRuntime()
	require.NoError(t, err)
	defer func() { assert.NoError(t, r.Close()) }()

	var busy sync.WaitGroup
	defer busy.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	for range 20 {
		busy.Go(func() {
			for ctx.Err() == nil {
				runtime.Gosched()
			}
		})
	}
	began := time.Now()
	require.Less(t, r.CatchUp(), 1.0, "the next round must be smaller")
	require.GreaterOrEqual(t, time.Since(began), 250*time.Millisecond)
}

func TestHandshakesWaitWithNewConnections(t *testing.T) {
	simulate(t, timing{round: round}, func(t *testing.T, m *machine) {
		var network pipenet.Network
		inner, err := network.Listen("tcp", "a:1")
		require.NoError(t, err)
		defer inner.Close()
		m.tasks.Go(func() {
			client, _ := network.Dial(m.ctx, "tcp", "a:1")
			defer client.Close()
			for range 10 {
				_, _ = client.Write([]byte{22, 3, 3, 0, 0}) // an empty handshake record
			}
		})
		listener := pace.Listener{Listener: inner, Accepts: m.Queue, Reads: pace.New(1).NewQueue(0), TLS: true}
		conn, err := listener.Accept()
		require.NoError(t, err)
		_, err = io.ReadAll(conn)
		require.NoError(t, err)
		require.Equal(t, 4*round, m.TakeWaited())
	})
}

func TestCatchUpWaitsForANewRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := pace.New(1)
		q := p.NewQueue(0)
		var running sync.WaitGroup
		defer running.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		running.Go(func() {
			p.Run(ctx, func() float64 {
				time.Sleep(round)
				return 1
			})
		})
		for range 3 {
			q.Wait(&pace.Flow{}, 2*perRound) // causes rounds that nobody awaits
			time.Sleep(time.Second)
			began := time.Now()
			p.CatchUp(ctx)
			require.Equal(t, round, time.Since(began))
		}
		stop()
		p.CatchUp(ctx)
	})
}
