package proxy_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// These tests shut down whole proxies on a fake clock. Their durations are chosen around the default timeline of a
// shutdown, in which to "cut" a request is to close its connection:
//
//	0 s         The readiness check fails, but the proxy serves as before (ShutdownDelay).
//	7 s         The drain begins: each key moves to another replica when its requests have finished.
//	up to 22 s  When no request is left, or after DrainTimeout, the proxy cuts what is still open, and sends the
//	            application SIGTERM.
//
// The helpers are in simulation_test.go:
//
//	a := s.start()  starts a replica, which takes 1 s
//	a.signal()      begins its shutdown; a.stop() also waits for the result
//	a.get(url)      returns the status and the replica that has served it; "200 r1" is from the first that was started
//	a.begin(url)    is a.get in the background
//	a.store         is the replica's connection to the cluster
//
// A URL is /t/KEY/ACTION, or /public/ACTION without a key. The action tells the application what to do:
//
//	wait?9s    respond after 9 s
//	answer?9s  stream the response for 9 s
//	socket?9s  accept a WebSocket and, after it has closed, take 9 s to save the key
//
// inEveryMode runs a test three times. The proxy runs the application as a command, or also sends it a callback when a
// key starts and stops, or is a "sidecar" that does neither.

// maxShutdownTime is what Kubernetes allows by default.
const maxShutdownTime = 30 * time.Second

// The actions that the clients of a mixedLoad repeat.
const (
	longRequest    = "wait?10s"  // ends within the drain timeout of 15 s
	streamedAnswer = "answer?6s" // likewise
	outlastsDrain  = "wait?25s"  // may have to be cut
	overlapping    = "wait?9s"   // two clients of one tenant leave no gap for a move, so it may have to be cut
	savingSocket   = "socket?1s" // is cut by every move
)

// mixedLoad has tenants of every kind, behind a load balancer.
type mixedLoad struct {
	s        *service
	rotation atomic.Pointer[[]*replica] // the replicas to which the load balancer sends requests
	clients  sync.WaitGroup
	checked  atomic.Int64 // the calls of mustComplete
}

func (l *mixedLoad) pick() *replica {
	all := *l.rotation.Load()
	return all[rand.N(len(all))]
}

// repeat starts a client that waits for a random time, and then calls request again and again until ctx ends.
func (l *mixedLoad) repeat(ctx context.Context, request func()) {
	l.clients.Go(func() {
		wakeup.Sleep(ctx, rand.N(10*time.Second))
		for ctx.Err() == nil {
			request()
		}
	})
}

// mustComplete sends a request, and expects a 200 from any replica.
func (l *mixedLoad) mustComplete(target string) {
	result := l.pick().get(target)
	const success = "200 r"
	assert.Equal(l.s, success, result[:min(len(success), len(result))], "%s: %s", target, result)
	l.checked.Add(1)
}

// addTenant adds a client for each action, whose requests must succeed unless a move is allowed to cut them. It also
// adds a client for short requests, which must always succeed, and within maxDelay.
func (l *mixedLoad) addTenant(ctx context.Context, key string, actions []string) {
	hasCallbacks := l.s.config.Callback != ""
	// If the proxy runs the application and has no callbacks, a tenant with a WebSocket stays until the end of the
	// drain. Whatever request it has at that moment may be cut with the WebSocket.
	staysUntilEndOfDrain := !l.s.sidecar && !hasCallbacks && slices.Contains(actions, savingSocket)

	maxDelay := time.Second
	for _, action := range actions {
		target := "/t/" + key + "/" + action
		mayBeCut := action == savingSocket || action == outlastsDrain || action == overlapping || staysUntilEndOfDrain
		switch {
		case action == savingSocket:
			if hasCallbacks { // such an application saves in its stop callback, not when the WebSocket closes
				target = "/t/" + key + "/socket"
			}
			l.repeat(ctx, func() {
				conn, closed := l.pick().openSocket(target)
				context.AfterFunc(ctx, func() { _ = conn.Close() })
				<-closed
			})
		case mayBeCut:
			l.repeat(ctx, func() { l.pick().get(target) })
		default:
			l.repeat(ctx, func() { l.mustComplete(target) })
		}
		if mayBeCut && !hasCallbacks {
			maxDelay = 3 * time.Second // after a cut, the proxy gives the application 2 s to finish with the key
		}
	}

	l.repeat(ctx, func() {
		took := timed(func() { l.mustComplete("/t/" + key + "/wait?20ms") })
		assert.Less(l.s, took, maxDelay, "%s with %v", key, actions)
		wakeup.Sleep(ctx, rand.N(2*time.Second))
	})
}

// Three replicas are replaced one by one under load, and a fourth is added. The clients check their own responses.
func TestDeploymentCutsOnlyWhatCannotFinish(t *testing.T) {
	kinds := [][]string{
		{}, // only short requests
		{longRequest},
		{streamedAnswer},
		{outlastsDrain},
		{savingSocket},
		{savingSocket, streamedAnswer},
		{overlapping, overlapping},
	}
	const tenants = 28 // four of each kind
	inEveryMode(t, func(s *service) {
		all := []*replica{s.start(), s.start(), s.start()}
		load := &mixedLoad{s: s}
		load.rotation.Store(new(slices.Clone(all)))
		ctx, cancel := context.WithCancel(s.Context())
		defer load.clients.Wait()
		defer cancel()
		for i := range tenants {
			load.addTenant(ctx, fmt.Sprint("k", i), kinds[i%len(kinds)])
		}
		time.Sleep(12 * time.Second) // until all clients have started

		for range 3 {
			leaving := all[0]
			all = all[1:]
			rest := slices.Clone(all)
			time.AfterFunc(6*time.Second, func() { load.rotation.Store(&rest) }) // HAProxy takes that long to notice
			require.Less(s, timed(func() { require.NoError(s, leaving.stop()) }), maxShutdownTime)
			all = append(all, s.start())
			load.rotation.Store(new(slices.Clone(all)))
		}
		all = append(all, s.start())
		time.Sleep(time.Minute) // until the keys are balanced
		for _, r := range all {
			require.InEpsilon(s, tenants/len(all), r.keys(), 0.2)
		}
		require.Greater(s, load.checked.Load(), int64(1000))
	})
}

func TestShutdownFailsReadinessAndKeepsServing(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		for i := range 10 {
			a.get(fmt.Sprint("/t/k", i))
		}
		a.signal()
		s.start()
		require.False(s, a.ready())
		time.Sleep(5 * time.Second) // balancing would begin after 3 s, and the drain has not begun
		require.Equal(s, 10, a.keys(), "balancing has stopped")
		response, err := s.client.Do(a.request("/t/k0/"))
		require.NoError(s, err)
		require.NoError(s, response.Body.Close())
		require.Equal(s, http.StatusOK, response.StatusCode)
		require.True(s, response.Close) // the client is told to reconnect
	})
}

// A request of 20 s ends before the cut at 22 s. One of an hour is cut: the client's read fails if the response has
// begun, and otherwise it gets 502.
func TestShutdownTreatsOwnedForwardedAndKeylessRequestsAlike(t *testing.T) {
	for _, prefix := range []string{"/t/owned/", "/t/forwarded/", "/public/"} {
		for action, want := range map[string]string{"answer?20s": "200 r", "answer?1h": "failed", "wait?1h": "502"} {
			inEveryMode(t, func(s *service) {
				a := s.start()
				b := s.start()
				b.get("/t/forwarded/") // makes b the owner
				result := a.begin(prefix + action)
				require.Less(s, timed(func() { require.NoError(s, a.stop()) }), maxShutdownTime)
				require.Contains(s, <-result, want, prefix+action)
			})
		}
	}
}

// After a crash of its application, the proxy exits soon, so that it can be restarted. A request that it is forwarding
// to a healthy owner must still get a response.
func TestShutdownAfterACrashRespondsToForwardedRequests(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		b := s.start()
		b.get("/t/k/") // makes b the owner
		short := a.begin("/t/k/wait?3s")
		long := a.begin("/t/k/wait?1h")
		synctest.Wait()
		a.crash(errKilled)
		require.Less(s, timed(func() { <-a.exited }), 5*time.Second)
		require.Equal(s, "200 r2", <-short)
		require.Contains(s, <-long, "502")
	})
}

// One tenant's request keeps the application running for 20 s. Another tenant, whose WebSocket is cut, must not be
// unavailable for all that time.
func TestShutdownKeepsATenantAvailableNextToASlowRequest(t *testing.T) {
	inEveryMode(t, func(s *service) {
		a := s.start()
		_, closed := a.openSocket("/t/chat/socket")
		report := a.begin("/t/report/wait?20s")
		a.signal()
		b := s.start()
		<-closed
		require.Less(s, timed(func() { require.Equal(s, "200 r2", b.get("/t/chat/")) }), 3*time.Second)
		require.Equal(s, "200 r1", <-report)
	})
}

// The application takes 5 min to save "doc" after its WebSocket closes, whether the client closes it just before
// the shutdown or the proxy cuts it. That key must not move until the application exits, but an idle key must.
func TestShutdownKeepsKeysWhileTheApplicationSaves(t *testing.T) {
	for _, clientLeaves := range []bool{false, true} {
		simulate(t, func(s *service) {
			a := s.start()
			a.get("/t/idle/")
			conn, _ := a.openSocket("/t/doc/socket?5m")
			if clientLeaves {
				require.NoError(s, conn.Close())
			}
			a.begin("/t/doc/wait?9s") // is still in progress when the drain begins
			a.signal()
			b := s.start()
			time.Sleep(2 * time.Minute) // the application is still saving
			require.Equal(s, "200 r2", b.get("/t/idle/"))
			require.Contains(s, b.get("/t/doc/"), "503")
			require.NoError(s, a.stop())
			require.Less(s, timed(func() { require.Equal(s, "200 r2", b.get("/t/doc/")) }), time.Second)
		})
	}
}

// Each stop callback takes a minute, and there are more keys than callbacks may run at once.
func TestShutdownWaitsForEveryStopCallback(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Callback = "/hook"
		a := s.start()
		const keys, maxCallbacks = 300, 256
		var saved atomic.Int64
		a.handle("stop", func(_ http.ResponseWriter, r *http.Request) {
			assert.LessOrEqual(s, a.open.Load(), int64(maxCallbacks), "concurrent callbacks")
			if wakeup.Sleep(r.Context(), time.Minute) {
				saved.Add(1)
			}
		})
		for i := range keys {
			a.get(fmt.Sprint("/t/k", i))
		}
		require.NoError(s, a.stop())
		require.EqualValues(s, keys, saved.Load())
	})
}

// The application exits during the stop callback, so it never confirms that it has finished with the key.
func TestShutdownReportsKeysThatWereNotStopped(t *testing.T) {
	for _, sidecar := range []bool{false, true} {
		simulate(t, func(s *service) {
			s.config.Callback = "/hook"
			s.sidecar = sidecar
			a := s.start()
			a.handle("stop", func(http.ResponseWriter, *http.Request) { a.crash(nil) })
			a.get("/t/k/")
			require.ErrorContains(s, a.stop(), "before 1 keys were handed over")
		})
	}
}

// The cluster becomes unreachable just before the drain begins.
func TestShutdownReportsKeysThatWereNotReleased(t *testing.T) {
	inEveryMode(t, func(s *service) {
		a := s.start()
		a.get("/t/k/")
		time.AfterFunc(s.config.ShutdownDelay-time.Millisecond, a.store.Partition)
		require.ErrorContains(s, a.stop(), "incomplete shutdown")
	})
}

func TestStartupWarnsOfAGoWhoseExpectationCannotBeForgotten(t *testing.T) {
	simulate(t, func(s *service) {
		require.NotContains(s, s.start().log.String(), "100-continue")
		s.hasOtherGo = true
		require.Contains(s, s.start().log.String(), "100-continue")
	})
}

func TestStartupWaitsForASlowCluster(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.TTL = time.Minute
		store := leasetest.NewFaulty(s.memory)
		store.FailAll(leasetest.Get, leasetest.Fault{DelayBefore: 8 * time.Second})
		const threads = 1
		a := s.launch(threads, store)
		time.Sleep(25 * time.Second) // until the first three reads have succeeded
		require.True(s, a.ready())
	})
}

// A request that begins late in the drain must not be cut:
//
//	8.8 s   "chat", which has only had a WebSocket so far, gets a request of 5 s.
//	9 s     The request of "report" ends. Without the new request, the proxy would now cut the WebSockets.
//	13.8 s  The request of "chat" succeeds. The shutdown must go on, and not wait for the WebSockets until 22 s.
func TestShutdownWaitsForARequestThatBeginsJustBeforeTheCut(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		a.openSocket("/t/chat/socket")
		a.openSocket("/public/socket")
		a.begin("/t/report/wait?9s")
		a.signal()
		const justBeforeTheReportEnds = 9*time.Second - 200*time.Millisecond
		time.Sleep(justBeforeTheReportEnds)
		require.Equal(s, "200 r1", a.get("/t/chat/wait?5s"))
		require.Less(s, timed(func() { require.NoError(s, a.stop()) }), 4*time.Second, "it has waited for a WebSocket")
	})
}

// The WebSocket is cut at 7 s, so the application saves until it exits at 9 s. No replica can start a new key, so
// requests at 8 s and 9.5 s must get 503, without waiting the usual 30 s for an owner.
func TestShutdownOfTheLastReplicaRejectsLateRequests(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		a.openSocket("/t/doc/socket?2s")
		a.signal()
		time.Sleep(8 * time.Second)
		require.Contains(s, a.get("/t/saving/"), "503")
		time.Sleep(1500 * time.Millisecond)
		require.Less(s, timed(func() { require.Contains(s, a.get("/t/exited/"), "503") }), 3*time.Second)
	})
}

// Each replica still sees the other, but neither can start a key.
func TestShutdownOfAllReplicasRejectsLateRequests(t *testing.T) {
	simulate(t, func(s *service) {
		a, b := s.start(), s.start()
		a.signal()
		b.signal()
		time.Sleep(8 * time.Second)
		require.Less(s, timed(func() { require.Contains(s, a.get("/t/late/"), "503") }), 3*time.Second)
	})
}

// The application saves from 7 s to 37 s. Meanwhile, the cluster is unreachable for longer than the TTL of 3.5 s.
func TestShutdownReportsALeaseLostWhileSaving(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		a.openSocket("/t/doc/socket?30s")
		time.AfterFunc(10*time.Second, a.store.Partition)
		time.AfterFunc(20*time.Second, a.store.Heal)
		require.ErrorContains(s, a.stop(), "1 keys lost their lease")
	})
}

// A service manager may send SIGTERM to the application as well as to the proxy. The application then closes its
// port early, which must not count as a crash: its key may move only when it has saved and exited.
func TestShutdownKeepsTheKeysOfAnApplicationThatWasSignaledToo(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		b := s.start()
		a.openSocket("/t/doc/socket?10s")
		a.signal()
		time.Sleep(time.Millisecond) // until the shutdown has begun

		// Take over the application's port and close it, so that new connections are refused.
		closed, _ := s.Listen("tcp", "r1:82")
		require.NoError(s, closed.Close())

		time.Sleep(8 * time.Second) // the WebSocket was cut at 7 s, and the application saves until 17 s
		require.Equal(s, "200 r2", b.get("/t/doc/"))
		require.Error(s, a.running.Err()) // that request has waited for the exit of a's application
	})
}

// The port closes long before the replica leaves the service, because it is still forwarding a request.
func TestShutdownMakesNoPeerWarn(t *testing.T) {
	simulate(t, func(s *service) {
		owner, leaving := s.startPair()
		result := leaving.begin("/t/k/wait?20s")
		require.NoError(s, leaving.stop())
		require.Equal(s, "200 r1", <-result)
		time.Sleep(10 * time.Second)
		require.Empty(s, owner.log.String())
	})
}
