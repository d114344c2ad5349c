//go:build unix

package proxy_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy"
)

// These are the faults that TestHealthSeeds does not draw.

// The cluster's clock pauses during its outage. Requests wait at a replica that reconnects before the owner.
func TestClusterOutageKeepsTenantsWhereTheyAre(t *testing.T) {
	for _, length := range []time.Duration{7 * time.Second, testsize.Pick(10*time.Minute, time.Minute)} {
		for callback, epoch := range map[string]int{"": 1, "/hook": 2} {
			simulateNotes(t, func(s *notesService) {
				clusterClock := &stoppableClock{Clock: s.clock}
				s.memory = leasetest.NewMemory(clusterClock)
				s.config.Callback = callback
				owner, other := s.start(), s.start()
				owner.write("a")
				downloads := owner.objects.inject("get data", delay(0))

				resume := clusterClock.stop()
				owner.store.Partition()
				other.store.Partition()
				time.Sleep(length)
				require.Equal(s, "200 degraded: cluster", owner.health())
				write := other.beginWrite(plain, "b")
				resume()
				other.store.Heal()
				time.Sleep(time.Second)
				owner.store.Heal()

				require.Less(s, timed(func() { require.Equal(s, epoch, (<-write).epoch) }), 2*time.Second)
				require.Equal(s, 1, owner.keys())
				if callback == "" {
					require.Zero(s, downloads())
				}
			})
		}
	}
}

type stoppableClock struct {
	lease.Clock
	stoppedAt, behind atomic.Int64
}

func (c *stoppableClock) Monotonic() time.Duration {
	if at := c.stoppedAt.Load(); at != 0 {
		return time.Duration(at)
	}
	return c.Clock.Monotonic() - time.Duration(c.behind.Load())
}

func (c *stoppableClock) stop() (resume func()) {
	at := c.Monotonic()
	c.stoppedAt.Store(int64(at))
	return func() {
		c.behind.Store(int64(c.Clock.Monotonic() - at))
		c.stoppedAt.Store(0)
	}
}

func delay(d time.Duration) storeFault {
	return func(ctx context.Context, call storeCall) error {
		if !wakeup.Sleep(ctx, d) {
			return ctx.Err()
		}
		call.apply()
		return nil
	}
}

func TestSlowStoreMovesNothing(t *testing.T) {
	for prefix, d := range map[string]time.Duration{"": 5 * time.Second, "put data/" + acme: 25 * time.Second} {
		simulateNotes(t, func(s *notesService) {
			owner, other := s.start(), s.start()
			owner.write("a")
			owner.objects.inject(prefix, delay(d))
			for i := range 4 {
				require.Equal(s, 1, (<-other.beginWrite(plain, fmt.Sprint(i))).epoch)
			}
			require.NotContains(s, owner.log.String(), "unhealthy")
		})
	}
}

func TestLoneReplicaServesWhatItCan(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		r := s.start()
		r.write("a")
		heal := r.objects.inject("", reject)
		time.Sleep(time.Minute)
		require.Equal(s, 1, (<-r.beginWrite(plain, "")).epoch)
		require.Equal(s, "200 degraded: store", r.health())
		require.Contains(s, r.get(":81/metrics"), `leasenode_proxy_health{reason="store",state="degraded"} 1`)
		require.Equal(s, 1, strings.Count(r.log.String(), "state=degraded ready=true reason=store error="))

		heal()
		time.Sleep(5 * time.Second)
		require.NotContains(s, fmt.Sprint(s.objects.list("tenants")), "check-", "a check has left its object")
		puts := r.objects.inject("put", delay(0))
		time.Sleep(time.Minute)
		require.Zero(s, puts(), "a healthy store is still being checked")
	})
}

func (s *notesService) startWithDisk(bytes int64) *notesReplica {
	dir, err := os.MkdirTemp(s.tempDir, "disk")
	require.NoError(s, err)
	require.NoError(s, os.Setenv("TMPDIR", dir)) // simulateNotes restores it
	r := s.start()
	r.disk.limit.Store(&diskLimit{dir: dir, bytes: bytes})
	return r
}

func TestTenantThatFillsEveryDiskFailsAlone(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		s.config.NoBalance = new(true)
		small := []*notesReplica{s.startWithDisk(8 << 20), s.startWithDisk(8 << 20)}
		for _, r := range small {
			r.read(r.name)
		}
		for second := range 30 {
			small[0].get("/t/hog/grow")
			time.Sleep(time.Second)
			for _, r := range small {
				require.Equal(s, "200 ok", r.health())
				require.Equal(s, 1, r.do(s.Context(), noteRequest{r.name, plain, fmt.Sprint(r.name, second)}).epoch)
			}
		}
		require.Contains(s, small[1].log.String(), "has filled the disk")
		require.Regexp(s, "^503", small[0].get("/t/hog/plain"))

		large := s.startWithDisk(1 << 30)
		time.Sleep(2 * time.Second)
		require.Regexp(s, "^200 notes", small[0].get("/t/hog/plain"))
		require.Equal(s, 1, large.keys())
		require.NoError(s, large.stop())
		time.Sleep(time.Minute)
		require.Regexp(s, "^200 notes", small[0].get("/t/hog/plain"), "it never gets another chance")
	})
}

// Of two replicas that cannot reach each other, exactly one steps aside, also if they are the only ones. Requests and
// streams that are under way neither hang nor delay that.
func TestBrokenLinkCostsOneReplica(t *testing.T) {
	for _, replicas := range []int{2, 3} {
		for _, mutual := range []bool{false, true} {
			simulate(t, func(s *service) {
				var all []*replica
				for i := range replicas {
					all = append(all, s.start())
					all[i].get("/t/" + all[i].name + "/")
				}
				stream := all[0].begin("/t/r2/answer?1h")
				all[0].link("r2:80").begin(s.Context(), true)
				if mutual {
					all[1].link("r1:80").begin(s.Context(), true)
				}
				time.Sleep(recoveryTime)
				require.Len(s, stream, 1)
				ready := slices.DeleteFunc(slices.Clone(all), func(r *replica) bool { return !r.ready() })
				require.Len(s, ready, replicas-1)
				for _, entry := range ready {
					for _, r := range all {
						require.Less(s, timed(func() { require.Regexp(s, "^200", entry.get("/t/"+r.name+"/")) }), time.Second)
					}
				}
			})
		}
	}
}

// With a long TTL, a lost host remains a member, and its last report says that it is healthy.
func TestIsolatedReplicaStepsAsideAndItsPeerDoesNot(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.TTL = time.Minute
		s.config.Health = "/health"
		a, isolated := s.startPair()
		isolated.store.Hang()
		isolated.link("r1:80").begin(s.Context(), true)
		a.link("r2:80").begin(s.Context(), true)
		a.handle("health", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) })
		waiting := isolated.begin("/t/k/")
		time.Sleep(recoveryTime)
		require.Equal(s, "503 unhealthy: cluster,forwarding", isolated.health())
		require.Len(s, waiting, 1)
		require.Equal(s, "200 degraded: application", a.health())
		isolated.store.Heal()
	})
}

func TestWrongAdvertisedAddressIsAFault(t *testing.T) {
	simulate(t, func(s *service) {
		a, _ := s.startPair()
		s.config.Advertise = "r1:80"
		wrong := s.start()
		time.Sleep(recoveryTime)
		require.Equal(s, "503 unhealthy: forwarding", wrong.health())
		require.Equal(s, "200 ok", a.health())
	})
}

func TestDefaultAddressIsLoopbackOnlyIfAllNodesAre(t *testing.T) {
	require.Equal(t, "127.0.0.1", proxy.HostFacing(t.Context(), "127.0.0.1:1", "127.0.0.1:2"))
	addresses, err := net.InterfaceAddrs()
	require.NoError(t, err)
	for _, address := range addresses {
		if ip, _, _ := net.ParseCIDR(address.String()); ip.IsGlobalUnicast() && ip.To4() != nil {
			require.Equal(t, ip.String(), proxy.HostFacing(t.Context(), "127.0.0.1:1", ip.String()+":2", "127.0.0.1:3"))
		}
	}
}

func TestBusyApplicationKeepsItsKeysBesideAnIdleOne(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Health = "/health"
		a, b := s.startWithThreads(1), s.start()
		a.get("/t/k/")
		a.handle("health", failChecks(1, 1000, 999)) // only the last before it is busy
		time.Sleep(time.Second)
		require.Equal(s, "200 r1", b.get("/t/k/compute?50s"))
		time.Sleep(2 * time.Second)
		require.Equal(s, "200 ok", a.health())
		require.Equal(s, "200 r1", b.get("/t/k/"))
	})
}

// The fault lasts long enough to move tenants, and stays away long enough for balancing to bring them back.
func TestRecurringFaultStopsAttractingTenants(t *testing.T) {
	for name, length := range map[string]time.Duration{"cluster": 5 * time.Second, "link": 15 * time.Second} {
		simulate(t, func(s *service) {
			a, b := s.start(), s.start()
			returns := 0
			for range 5 {
				ctx, heal := context.WithTimeout(s.Context(), length)
				if name == "cluster" {
					a.store.Partition()
					context.AfterFunc(ctx, a.store.Heal)
				} else {
					b.link("r1:80").begin(ctx, false)
				}
				time.Sleep(length - time.Second)
				for _, key := range healthKeys() {
					b.begin("/t/" + key + "/")
				}
				time.Sleep(45 * time.Second)
				heal()
				returns += min(1, a.keys())
			}
			require.Equal(s, 1, returns, name)
		})
	}
}

func respond500(w http.ResponseWriter, _ *http.Request) {
	w.WriteHeader(http.StatusInternalServerError)
}

func dropConnection(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

// failChecks fails the first n of every period requests, starting after skip of them.
func failChecks(n, period, skip int64) http.HandlerFunc {
	var count atomic.Int64
	return func(w http.ResponseWriter, r *http.Request) {
		if (count.Add(1)+skip)%period < n {
			respond500(w, r)
		}
	}
}

// The busy replica's overlapping checks succeed every second, while the other waits for its first.
func TestSharedSlowStoreMovesNothing(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		quiet, busy := s.start(), s.start()
		quiet.write("a")
		busy.read("k1")
		busy.read("k2")
		quiet.objects.inject("put", delay(8*time.Second))
		busy.objects.inject("put", delay(8*time.Second))
		ctx, stop := context.WithCancel(s.Context())
		var writing sync.WaitGroup
		defer writing.Wait()
		defer stop()
		for _, key := range []string{"k1", "k2"} { // so that an upload is always overdue
			writing.Go(func() {
				for i := 0; wakeup.Sleep(ctx, time.Millisecond); i++ {
					busy.do(ctx, noteRequest{key, plain, fmt.Sprint(key, ".", i)})
				}
			})
			time.Sleep(4 * time.Second)
		}
		for i := range 2 {
			time.Sleep(31 * time.Second)
			quiet.write(fmt.Sprint("b", i))
		}
		require.NotContains(s, quiet.log.String()+busy.log.String(), "unhealthy")
	})
}

func TestSharedFaultOfTheApplicationMovesNothing(t *testing.T) {
	for name, inject := range map[string]func(a, b *replica){
		"one is also silent": func(a, b *replica) {
			b.begin("/public/compute?40s")
			a.handle("health", respond500)
		},
		"they fail in turn": func(a, b *replica) {
			a.handle("health", failChecks(7, 14, 11))
			b.handle("health", failChecks(7, 14, 4))
		},
	} {
		simulate(t, func(s *service) {
			s.config.Health = "/health"
			a, b := s.start(), s.startWithThreads(1)
			inject(a, b)
			time.Sleep(30 * time.Second)
			require.NotContains(s, a.log.String()+b.log.String(), "unhealthy", name)
		})
	}
}

func TestFailingApplicationLosesItsKeys(t *testing.T) {
	for name, test := range map[string]struct {
		check   http.HandlerFunc
		seconds int
	}{
		"mostly fails": {failChecks(4, 5, 0), 60 + 10},
		"drops":        {dropConnection, 60 + 10},
		"hangs":        {func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }, 2*60 + 30},
	} {
		simulate(t, func(s *service) {
			s.config.Health = "/health"
			s.config.Callback = "/hook"
			a, b := s.startPair()
			a.handle("health", test.check)
			a.handle("stop", dropConnection)
			for second := range test.seconds {
				if second == 59 {
					require.Equal(s, 1, a.keys(), "%s: it has not waited for the hang timeout", name)
				}
				a.get("/public/")
				time.Sleep(time.Second)
			}
			require.Equal(s, 1, b.keys(), name)
		})
	}
}

// After the first evacuation, the fault goes from replica to replica, as if balancing moved a busy tenant.
func TestFaultThatHasFollowedItsTenantMovesNoOthers(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Health = "/health"
		all := []*replica{s.start(), s.start(), s.start()}
		for i, r := range all {
			r.handle("health", respond500)
			time.Sleep(2 * s.config.HangTimeout)
			require.Equal(s, i > 0, r.ready(), r.name)
			r.handlers.Clear()
		}
	})
}

// Both replicas are broken, so one waits. The repair of the other does not make its fault one that has followed.
func TestOldFaultHealsWhenAPeerRecovers(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Health = "/health"
		first, second, _ := s.start(), s.start(), s.start()
		first.handle("health", respond500)
		time.Sleep(2 * s.config.HangTimeout)
		second.handle("health", respond500)
		time.Sleep(2 * s.config.HangTimeout)
		require.True(s, second.ready())
		first.handlers.Clear()
		time.Sleep(time.Minute)
		require.False(s, second.ready())
		require.Regexp(s, `(?s)degraded.*tenants="stay, because.*unhealthy.*tenants="move`, second.log.String())
	})
}

// One of two is the smallest group that can step aside.
func TestOnlyAMinorityStepsAsideForItsApplication(t *testing.T) {
	for replicas, minority := range map[int]int{2: 1, 4: 1, 5: 2} {
		simulate(t, func(s *service) {
			s.config.Health = "/health"
			var all []*replica
			for range replicas {
				all = append(all, s.start())
			}
			for _, r := range all[:replicas-1] {
				r.handle("health", respond500)
				time.Sleep(recoveryTime)
			}
			require.Len(s, slices.DeleteFunc(all, (*replica).ready), minority)
		})
	}
}

func TestDegradedReplicaBalances(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Health = "/health"
		a, b := s.start(), s.start()
		a.handle("health", respond500)
		b.handle("health", respond500)
		time.Sleep(recoveryTime)
		for _, key := range healthKeys() {
			a.get("/t/" + key + "/")
		}
		time.Sleep(recoveryTime)
		require.Equal(s, "200 degraded: application", b.health())
		require.Equal(s, 3, b.keys())

		healthy := s.start()
		time.Sleep(recoveryTime)
		require.Equal(s, 2, healthy.keys())
		for i := range 6 {
			healthy.get(inventedKey(i))
		}
		time.Sleep(recoveryTime)
		require.Equal(s, 8, healthy.keys(), "it has given tenants to replicas that are worse off")
	})
}

func TestBrokenLinkDoesNotExcuseAFailingStopCallback(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Callback = "/hook"
		a, b := s.startPair()
		a.handle("stop", respond500)
		b.link("r1:80").begin(s.Context(), false)
		time.Sleep(30 * time.Second)
		require.False(s, a.ready())
		require.Zero(s, b.keys())
	})
}

func TestDiskThatManyTenantsFillShedsOnlyTheLargest(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		s.config.NoBalance = new(true)
		r := s.startWithDisk(24 << 20)
		r.write("a")
		for _, key := range []string{"k1", "k2", "k3"} {
			r.get("/t/" + key + "/grow")
		}
		time.Sleep(2 * time.Second)
		r.write("b")
		require.Equal(s, 3, r.keys())
	})
}

func TestEmptyReplicaNoticesARelapseOfItsUploads(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		r, _ := s.start(), s.start()
		r.write("a")
		heal := r.objects.inject("put", reject)
		<-r.beginWrite(plain, "b")
		heal()
		time.Sleep(10 * time.Second)
		require.Equal(s, "200 recovering: store", r.health())
		r.objects.inject("put", reject)
		time.Sleep(10 * time.Second)
		require.Equal(s, "503 unhealthy: store", r.health())
	})
}
