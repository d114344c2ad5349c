package proxy_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// These tests cover applications that hang or crash, and clients that stall. They run whole proxies on a fake clock;
// see simulation_test.go. An application counts as hung after 60 s of silence (the hang timeout), and a client as
// stalled after 30 s (the client timeout). A key whose start has crashed an application is "quarantined": all
// replicas respond to it with 503 for a while.
//
// s.start() starts a replica. a.get requests a URL from replica a, a.begin does so in the background, and a.send sends
// raw text. The result "200 r1" is a response from the first replica that was started. In a URL /t/KEY/ACTION, the
// action tells the application what to do:
//
//	compute?9s  occupy a thread for 9 s, and then respond
//	answer?9s   stream the response for 9 s
//
// a.handle defines further actions. The action "start" is the callback by which the proxy announces a new key.

// Health checks are queued for minutes behind the only thread. But the application sends something at least every
// 50 s, so it has not hung.
func TestBusyApplicationKeepsItsKeys(t *testing.T) {
	inEveryMode(t, func(s *service) {
		a := s.startWithThreads(1)
		var backlog []<-chan string
		for range 5 {
			backlog = append(backlog, a.begin("/t/k/compute?50s"))
		}
		backlog = append(backlog, a.begin("/t/k/answer?2m"))
		for _, result := range backlog {
			require.Equal(s, "200 r1", <-result)
			require.True(s, a.ready())
		}
	})
}

// A request for the key "culprit" hangs the only thread. An application may also be silent because it is waiting for a
// stalled upload, and such uploads keep arriving here, but only after the hang has begun. So the application must still
// be killed after 60 s, and no key be blamed.
func TestHungApplicationIsKilledDespiteNewUploads(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.startWithThreads(1)
		b := s.start()
		a.get("/t/k/")
		result := a.begin("/t/culprit/compute?1h")
		began := time.Now()
		for wakeup.Sleep(a.running, 7*time.Second) { // until the application is killed
			conn := a.send("POST /t/k/ HTTP/1.1\nHost: a\nContent-Length: 100000\n\n")
			wakeup.Sleep(a.running, 20*time.Second)
			require.NoError(s, conn.Close())
		}

		require.InDelta(s, 60, time.Since(began).Seconds(), 2)
		require.Contains(s, <-result, "502")
		require.ErrorIs(s, a.stop(), errKilled)
		require.Equal(s, "200 r2", b.get("/t/culprit/"))
		require.Equal(s, "200 r2", b.get("/t/k/"))
	})
}

// A request arrives while the application is down. It must wait, and be served by the restarted one at a new epoch.
func TestWaitingRequestSurvivesARestartOfTheApplication(t *testing.T) {
	simulate(t, func(s *service) {
		s.sidecar = true // the proxy does not run the application, and so outlives it
		a := s.start()
		a.get("/t/k/")
		a.crash(nil)
		time.Sleep(2 * time.Second) // the proxy has noticed, but the lease has not expired
		result := a.begin("/t/k/")
		listener, _ := s.Listen("tcp", "r1:82") // the application's port
		restarted := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, "epoch ", r.Header.Get("Leasenode-Epoch"))
		})}
		s.tasks.Go(func() { _ = restarted.Serve(listener) })
		defer restarted.Close()
		require.Equal(s, "200 epoch 2", <-result)
	})
}

// Both applications fail their health checks, so moving the key would not help, and replica a keeps it. When b
// recovers, the key must move there.
func TestUnhealthyApplicationGivesItsKeysOnlyToAHealthyOne(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Health = "/health"
		a := s.start()
		b := s.start()
		a.get("/t/k/")
		for _, r := range []*replica{a, b} {
			r.handle("health", func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(http.StatusInternalServerError)
			})
		}
		time.Sleep(3 * time.Minute) // both have failed for longer than the hang timeout
		require.Equal(s, "200 degraded: application", a.health())
		require.Equal(s, "200 r1", b.get("/t/k/"))
		b.handlers.Clear() // b is healthy again
		time.Sleep(20 * time.Second)
		require.Equal(s, "200 r2", a.get("/t/k/"))
	})
}

// An upload may take any time if it sustains 500 bytes per second. A slower one is disconnected.
func TestSlowClientKeepsAThreadOnlyWhileItMakesProgress(t *testing.T) {
	for bytesPerSecond, completes := range map[int]bool{0: false, 10: false, 1000: true} {
		simulate(t, func(s *service) {
			a := s.startWithThreads(1)
			var received atomic.Int64
			a.handle("upload", func(_ http.ResponseWriter, r *http.Request) {
				n, _ := io.Copy(io.Discard, r.Body)
				received.Store(n)
			})
			conn := a.send("POST /t/k/upload HTTP/1.1\nHost: a\nContent-Length: 100000\n\n")
			for second := range 100 { // longer than the hang timeout
				time.Sleep(1001 * time.Millisecond) // so as not to coincide with the proxy's ticks
				fmt.Fprint(conn, strings.Repeat("x", bytesPerSecond))
				if second == 35 { // after the client timeout, only a fast enough upload still has its handler
					require.Equal(s, completes, a.open.Load() == 1)
				}
			}
			require.Equal(s, "200 r1", a.get("/t/k/"))
			require.Equal(s, completes, received.Load() == 100_000)
		})
	}
}

func download(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Length", fmt.Sprint(1<<20))
	_, _ = w.Write(make([]byte, 1<<20))
}

// A client never reads its response. The next request gets the only thread after the client timeout.
func TestSlowClientCannotStallADownload(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.startWithThreads(1)
		a.handle("download", download)
		a.send("GET /t/k/download HTTP/1.1\nHost: a\n\n")
		time.Sleep(time.Second)
		require.InDelta(s, 30, timed(func() { require.Equal(s, "200 r1", a.get("/t/k/")) }).Seconds(), 3)
	})
}

// The key "poison" crashes the first replica, and is quarantined for 15 s. It then crashes the second, and is
// quarantined again. During each quarantine, the third replica must reject that key, and serve the other one.
func TestQuarantineConfinesAKeyWhoseStartCrashes(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Callback = "/hook"
		all := []*replica{s.start(), s.start(), s.start()}
		var crashes atomic.Int64
		for _, r := range all {
			r.handle("start", func(_ http.ResponseWriter, request *http.Request) {
				if request.Header.Get("Leasenode-Key") == "poison" {
					crashes.Add(1)
					r.crash(nil)
				}
			})
		}
		all[0].get("/t/innocent/")
		for i := range 2 {
			require.NotContains(s, all[i].get("/t/poison/"), "200") // crashes replica i
			for range 14 {                                          // until just before the quarantine ends
				require.Contains(s, all[2].get("/t/poison/"), "503")
				require.Contains(s, all[2].get("/t/innocent/"), "200")
				time.Sleep(time.Second)
			}
			require.EqualValues(s, i+1, crashes.Load())
			time.Sleep(2 * time.Second) // the quarantine ends
		}
	})
}

func TestQuarantineSparesAKeyThatStartsDuringAHang(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Callback = "/hook"
		a := s.startWithThreads(1)
		b := s.start()
		a.begin("/t/culprit/compute?1h")
		time.Sleep(10 * time.Second)
		a.begin("/t/innocent/")
		<-a.running.Done()
		require.ErrorIs(s, a.stop(), errKilled)
		require.Equal(s, "200 r2", b.get("/t/innocent/"))
	})
}

// The start callback's connection breaks, as if one worker process had crashed, but the application keeps running.
func TestQuarantineAppliesIfOnlyAWorkerCrashes(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Callback = "/hook"
		a := s.start()
		a.handle("start", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
		a.get("/t/poison/")
		b := s.start()
		require.Contains(s, b.get("/t/poison/"), "503")
		time.Sleep(15 * time.Second) // until the quarantine ends
		require.Equal(s, "200 r2", b.get("/t/poison/"))
	})
}

func TestSlowCallbackIsLoggedWithItsLease(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Callback = "/hook"
		a := s.start()
		a.handle("start", func(http.ResponseWriter, *http.Request) { time.Sleep(2 * time.Second) })
		a.get("/t/k/")
		require.Contains(s, a.log.String(), "key="+s.config.Service+"/k event=start")
	})
}

// The command keeps running, but its port closes. The key must expire, sooner if a new server shows that no exit is due.
func TestClosedPortLetsKeysExpire(t *testing.T) {
	for restarts, limit := range map[bool]time.Duration{true: 5 * time.Second, false: 8 * time.Second} {
		simulate(t, func(s *service) {
			a, b := s.startPair()
			closed, _ := s.Listen("tcp", "r1:82")
			require.NoError(s, closed.Close())
			require.Regexp(s, "^503", s.do(a.post("/t/k/", "\n")))
			if restarts {
				s.impersonate("r1:82", a.ServeHTTP)
			}
			took := timed(func() { require.Regexp(s, "^200", b.get("/t/k/")) })
			require.Greater(s, took, 3*time.Second, "the key was released")
			require.Less(s, took, limit)
		})
	}
}
