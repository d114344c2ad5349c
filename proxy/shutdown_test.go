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
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease/leasetest"
)

// mixedLoad has tenants of every kind, behind a load balancer.
type mixedLoad struct {
	s        *service
	rotation atomic.Pointer[[]*replica]
	clients  sync.WaitGroup
	checked  atomic.Int64
}

func (l *mixedLoad) pick() *replica {
	all := *l.rotation.Load()
	return all[rand.N(len(all))]
}

// repeat starts a client at a random time.
func (l *mixedLoad) repeat(ctx context.Context, request func()) {
	l.clients.Go(func() {
		sleep(ctx, rand.N(10*time.Second))
		for ctx.Err() == nil {
			request()
		}
	})
}

func (l *mixedLoad) mustComplete(target string) {
	result := l.pick().get(target)
	assert.Equal(l.s, "200 r", result[:min(5, len(result))], "%s: %s", target, result)
	l.checked.Add(1)
}

// addTenant adds a client for each action, and one for short requests.
func (l *mixedLoad) addTenant(ctx context.Context, key string, actions []string) {
	maxDelay := time.Second
	cutLast := !l.s.sidecar && l.s.config.Callback == "" && slices.Contains(actions, "socket?1s")
	for _, action := range actions {
		target := "/t/" + key + "/" + action
		mayBeCut := true
		switch {
		case action == "socket?1s":
			if l.s.config.Callback != "" { // such an application saves in its stop callback
				target = "/t/" + key + "/socket"
			}
			l.repeat(ctx, func() {
				conn, closed := l.pick().openSocket(target)
				context.AfterFunc(ctx, func() { _ = conn.Close() })
				<-closed
			})
		case action == "wait?25s", action == "wait?9s", cutLast:
			l.repeat(ctx, func() { l.pick().get(target) })
		default:
			mayBeCut = false
			l.repeat(ctx, func() { l.mustComplete(target) })
		}
		if mayBeCut && l.s.config.Callback == "" {
			maxDelay = 3 * time.Second
		}
	}
	l.repeat(ctx, func() {
		assert.Less(l.s, timed(func() { l.mustComplete("/t/" + key + "/wait?20ms") }), maxDelay, "%s with %v", key, actions)
		sleep(ctx, rand.N(2*time.Second))
	})
}

func TestDeploymentCutsOnlyWhatCannotFinish(t *testing.T) {
	kinds := [][]string{{}, {"wait?10s"}, {"answer?6s"}, {"wait?25s"}, {"socket?1s"}, {"socket?1s", "answer?6s"}, {"wait?9s", "wait?9s"}}
	const tenants = 28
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
		time.Sleep(12 * time.Second)

		for range 3 {
			leaving := all[0]
			all = all[1:]
			rest := slices.Clone(all)
			time.AfterFunc(6*time.Second, func() { load.rotation.Store(&rest) }) // as HAProxy does
			require.Less(s, timed(func() { require.NoError(s, leaving.stop()) }), 30*time.Second)
			all = append(all, s.start())
			load.rotation.Store(new(slices.Clone(all)))
		}
		all = append(all, s.start())
		time.Sleep(time.Minute)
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
		time.Sleep(5 * time.Second)
		require.Equal(s, 10, a.keys(), "balancing has stopped")
		response, err := s.client.Do(a.request("/t/k0/"))
		require.NoError(s, err)
		require.NoError(s, response.Body.Close())
		require.Equal(s, http.StatusOK, response.StatusCode)
		require.True(s, response.Close)
	})
}

func TestShutdownTreatsOwnedForwardedAndKeylessRequestsAlike(t *testing.T) {
	for _, prefix := range []string{"/t/owned/", "/t/forwarded/", "/public/"} {
		for action, want := range map[string]string{"answer?20s": "200 r", "answer?1h": "failed", "wait?1h": "502"} {
			inEveryMode(t, func(s *service) {
				a := s.start()
				b := s.start()
				b.get("/t/forwarded/")
				result := a.begin(prefix + action)
				require.Less(s, timed(func() { require.NoError(s, a.stop()) }), 30*time.Second)
				require.Contains(s, <-result, want, prefix+action)
			})
		}
	}
}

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

func TestShutdownKeepsKeysWhileTheApplicationSaves(t *testing.T) {
	for _, clientLeaves := range []bool{false, true} {
		simulate(t, func(s *service) {
			a := s.start()
			a.get("/t/idle/")
			conn, _ := a.openSocket("/t/doc/socket?5m")
			if clientLeaves {
				require.NoError(s, conn.Close())
			}
			a.begin("/t/doc/wait?9s")
			a.signal()
			b := s.start()
			time.Sleep(2 * time.Minute)
			require.Equal(s, "200 r2", b.get("/t/idle/"))
			require.Contains(s, b.get("/t/doc/"), "503")
			require.NoError(s, a.stop())
			require.Less(s, timed(func() { require.Equal(s, "200 r2", b.get("/t/doc/")) }), time.Second)
		})
	}
}

func TestShutdownWaitsForEveryStopCallback(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Callback = "/hook"
		a := s.start()
		var saved atomic.Int64
		a.handle("stop", func(_ http.ResponseWriter, r *http.Request) {
			assert.LessOrEqual(s, a.open.Load(), int64(256), "concurrent callbacks")
			if sleep(r.Context(), time.Minute) {
				saved.Add(1)
			}
		})
		for i := range 300 {
			a.get(fmt.Sprint("/t/k", i))
		}
		require.NoError(s, a.stop())
		require.EqualValues(s, 300, saved.Load())
	})
}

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

func TestShutdownReportsKeysThatWereNotReleased(t *testing.T) {
	inEveryMode(t, func(s *service) {
		a := s.start()
		a.get("/t/k/")
		time.AfterFunc(s.config.ShutdownDelay-time.Millisecond, a.store.Partition)
		require.ErrorContains(s, a.stop(), "incomplete shutdown")
	})
}

func TestStartupWaitsForASlowCluster(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.TTL = time.Minute
		store := leasetest.NewFaulty(s.memory)
		store.FailAll(leasetest.Get, leasetest.Fault{DelayBefore: 8 * time.Second})
		a := s.launch(1, store)
		time.Sleep(9 * time.Second)
		require.True(s, a.ready())
	})
}

func TestShutdownWaitsForARequestThatBeginsJustBeforeTheCut(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		a.openSocket("/t/chat/socket")
		a.openSocket("/public/socket")
		a.begin("/t/report/wait?9s")
		a.signal()
		time.Sleep(8800 * time.Millisecond)
		require.Equal(s, "200 r1", a.get("/t/chat/wait?5s"))
		require.Less(s, timed(func() { require.NoError(s, a.stop()) }), 4*time.Second, "it has waited for a WebSocket")
	})
}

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

func TestShutdownReportsALeaseLostWhileSaving(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		a.openSocket("/t/doc/socket?30s")
		time.AfterFunc(10*time.Second, a.store.Partition)
		time.AfterFunc(20*time.Second, a.store.Heal)
		require.ErrorContains(s, a.stop(), "1 keys lost their lease")
	})
}

func TestShutdownKeepsTheKeysOfAnApplicationThatWasSignaledToo(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		b := s.start()
		a.openSocket("/t/doc/socket?10s")
		a.signal()
		time.Sleep(time.Millisecond)
		closed, _ := s.Listen("tcp", "r1:82")
		require.NoError(s, closed.Close())
		time.Sleep(8 * time.Second)
		require.Equal(s, "200 r2", b.get("/t/doc/"))
		require.Error(s, a.running.Err())
	})
}
