package proxy_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
)

// These tests run whole proxies on a fake clock; see simulation_test.go. In a URL /t/KEY/ACTION, the action tells
// the application what to do:
//
//	wait?9s    respond after 9 s
//	answer?9s  stream the response for 9 s
//	socket?9s  accept a WebSocket and, after it has closed, take 9 s to save the key
//
// s.start starts a replica a. a.get requests a URL from it, and a.begin does so in the background. The result "200 r1"
// is a response from the first replica that was started, and "failed" is a broken response. a.handle adds an action to
// the application, and a.store.Partition cuts the replica off from the cluster.

// A client disconnects before or during its response, either from the owner a or from b, which forwards to a. The
// application's handler must end immediately. a.open counts the running handlers.
func TestDisconnectReachesTheApplication(t *testing.T) {
	inEveryMode(t, func(s *service) {
		a := s.start()
		b := s.start()
		for _, via := range []*replica{a, b} {
			for _, action := range []string{"wait", "answer"} {
				conn := via.send("GET /t/k/" + action + "?1h HTTP/1.1\nHost: a\n\n")
				s.tasks.Go(func() { _, _ = io.Copy(io.Discard, conn) })
				time.Sleep(1500 * time.Millisecond) // a streamed answer has sent its first part
				require.EqualValues(s, 1, a.open.Load())
				require.NoError(s, conn.Close())
				synctest.Wait()
				require.Zero(s, a.open.Load())
			}
		}
	})
}

// The grace period gives the application time to finish a request whose connection was cut, before its key moves.
//
// Two keys become idle together at replica a. Two seconds later, b can start the key whose response was complete. For
// the key whose connection was closed, b must wait for the remaining 18 s of the grace period.
func TestGracePeriodDelaysOnlyAKeyThatWasCut(t *testing.T) {
	leave := func(conn net.Conn) {
		time.Sleep(time.Millisecond)
		_ = conn.Close()
	}
	for name, cut := range map[string]func(a *replica){
		"WebSocket": func(a *replica) {
			conn, _ := a.openSocket("/t/cut/socket?19s")
			leave(conn)
		},
		"WebSocket that the application closes": func(a *replica) {
			a.handle("close", func(w http.ResponseWriter, _ *http.Request) {
				conn, _, _ := http.NewResponseController(w).Hijack()
				fmt.Fprint(conn, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
				leave(conn)
				panic(http.ErrAbortHandler)
			})
			_, closed := a.openSocket("/t/cut/close")
			<-closed
		},
		"before the header": func(a *replica) {
			conn := a.send("GET /t/cut/compute?19s HTTP/1.1\nHost: a\n\n")
			time.Sleep(100 * time.Millisecond)
			leave(conn)
		},
		"broken body": func(a *replica) {
			a.handle("break", func(w http.ResponseWriter, _ *http.Request) {
				w.(http.Flusher).Flush()
				time.Sleep(time.Millisecond)
				panic(http.ErrAbortHandler)
			})
			a.get("/t/cut/break")
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(s *service) {
				s.config.GracePeriod = 20 * time.Second
				s.config.IdleTimeout = time.Second
				a := s.start()
				b := s.start()
				a.get("/t/complete/")
				cut(a)
				time.Sleep(2 * time.Second)
				require.Less(s, timed(func() { require.Equal(s, "200 r2", b.get("/t/complete/")) }), time.Second)
				require.InDelta(s, 18, timed(func() { require.Equal(s, "200 r2", b.get("/t/cut/")) }).Seconds(), 1)
			})
		})
	}
}

// pausedClock jumps without firing timers, as a process sees it when it has just been resumed.
type pausedClock struct {
	lease.Clock
	pause atomic.Int64
}

func (c *pausedClock) Monotonic() time.Duration {
	return c.Clock.Monotonic() + time.Duration(c.pause.Load())
}

// The proxy is paused beyond its lease while the application works on a request. The client must get 502 or, if it
// already has the header, a broken body.
func TestResponseIsWithheldAfterAPause(t *testing.T) {
	for want, headerFirst := range map[string]bool{"502": false, "failed": true} {
		simulate(t, func(s *service) {
			clock := &pausedClock{Clock: s.clock}
			s.clock = clock
			a := s.start()
			a.handle("late", func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Length", "2")               // the body is "r1"
				w.Header().Set("Content-Type", "text/event-stream") // is flushed immediately
				if headerFirst {
					w.(http.Flusher).Flush()
					time.Sleep(time.Millisecond)
				}
				a.store.Partition()
				clock.pause.Store(int64(time.Hour))
			})
			require.Contains(s, a.get("/t/k/late"), want)
			time.Sleep(5 * time.Second)
			require.NoError(s, a.running.Err(), "the pause is not a hang")
		})
	}
}

func TestInformationalResponseIsDropped(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		a.handle("hints", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusEarlyHints) })
		conn := a.send("POST /t/k/hints HTTP/1.1\nHost: a\nContent-Length: 2\n\n\n")
		status, _ := bufio.NewReader(conn).ReadString('\n')
		require.Contains(s, status, " 200 ")
	})
}

// A response streams through 20 outages, each of the 2.2 s that a proxy survives. The time between them varies, so that
// they begin at different points between two renewals.
func TestOutageOfTheClusterIsInvisibleIfItIsShort(t *testing.T) {
	inEveryMode(t, func(s *service) {
		a := s.start()
		result := a.begin("/t/k/answer?100s")
		for i := range 20 {
			a.store.Partition()
			time.Sleep(2200 * time.Millisecond) // longer than the 1.5 s for which a leader's hung disk stops writes
			a.store.Heal()
			time.Sleep(time.Second + time.Duration(i)*70*time.Millisecond)
		}
		require.Equal(s, "200 r1", <-result)
	})
}

// The owner's host disappears. The requests that b forwards to it must fail with 502, and b must take over the key.
func TestLostHostIsReplacedWithinFiveSeconds(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		b := s.start()
		a.get("/t/k/")
		time.Sleep(10 * time.Second)
		a.store.Partition()
		// A lost host does not refuse connections, but is silent. Replace a's proxy with a server that never
		// responds.
		silent, _ := s.Listen("tcp", "r1:80")
		server := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })}
		s.tasks.Go(func() { _ = server.Serve(silent) })
		defer server.Close()
		var results []<-chan string
		took := timed(func() {
			for range 3 { // more than the connections that still lead to the old listener
				results = append(results, b.begin("/t/k/wait?1h"))
			}
			for i, result := range results {
				require.Contains(s, <-result, "502", fmt.Sprint(i))
			}
			require.Equal(s, "200 r2", b.get("/t/k/"))
		})
		require.Less(s, took, 5*time.Second)
	})
}
