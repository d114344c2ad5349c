//go:build unix

package proxy_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	smithyhttp "github.com/aws/smithy-go/transport/http"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy"
	"github.com/leasenode/leasenode/proxy/internal/alarm"
	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// alarm_simulation_test.go has the helpers of these tests.

const onTime = 500 * time.Millisecond

func simulateAlarms(t *testing.T, test func(*notesService)) {
	simulateNotes(t, func(s *notesService) {
		s.config.Alarm, s.config.IdleTimeout, s.config.ShutdownDelay = "/alarm", 3*time.Second, 0
		test(s)
	})
}

// arm sets an alarm, and returns its time.
func (r *notesReplica) arm(key, name string, delay time.Duration) time.Time {
	r.s.Helper()
	r.read(key)
	at := time.Now().Add(delay)
	result := r.do(r.s.Context(), noteRequest{key: key, style: plain, note: fmt.Sprint(name, "@", delay)})
	require.True(r.s, result.succeeded)
	return at
}

func (r *notesReplica) sql(key, statements string) {
	r.s.Helper()
	require.Equal(r.s, "200 ", r.get("/t/"+key+"/sql?"+url.QueryEscape(statements)))
}

// requireRing waits for the only call of key, which must be at most that late.
func (s *notesService) requireRing(key string, at time.Time, late time.Duration) {
	s.Helper()
	time.Sleep(time.Until(at.Add(late)))
	rings := s.ringsOf(key)
	require.Len(s, rings, 1, key)
	require.False(s, rings[0].at.Before(at), "%s is early", key)
}

func (s *notesService) notes() []string {
	var names []string
	for _, o := range s.objects.list("alarms") {
		names = append(names, o.Name)
	}
	return names
}

func TestAlarmRingsOnTimeWhateverItsTenantHasDone(t *testing.T) {
	for _, callback := range []string{"", "/hook"} {
		simulateAlarms(t, func(s *notesService) {
			s.config.Callback = callback
			a, b := s.start(), s.start()
			times := map[string]time.Time{
				"open": a.arm("open", "a", time.Second), "idle": b.arm("idle", "a", 10*time.Second),
				"far": a.arm("far", "a", 11*time.Minute),
			}
			a.arm("advanced", "a", time.Hour)
			times["advanced"] = a.arm("advanced", "b", 12*time.Second)
			b.arm("canceled", "a", 8*time.Second)
			b.sql("canceled", "DELETE FROM leasenode_alarms; DELETE FROM armed")
			for _, key := range []string{"open", "idle", "advanced"} {
				s.requireRing(key, times[key], onTime)
			}

			times["moved"] = a.arm("moved", "a", 2*time.Second)
			s.start()
			a.signal()
			b.signal()
			s.requireRing("moved", times["moved"], onTime)
			s.requireRing("far", times["far"], onTime)
			time.Sleep(10 * time.Second)
			require.Empty(s, s.ringsOf("canceled"))
			require.Len(s, s.notes(), 1, "only that of the alarm in an hour")
		})
	}
}

func TestAlarmSurvivesTheLossOfItsReplica(t *testing.T) {
	for name, end := range map[string]func(*notesReplica){
		"host":        (*notesReplica).loseHost,
		"application": func(r *notesReplica) { r.crash(errKilled) },
		"shutdown":    func(r *notesReplica) { r.signal() },
	} {
		for victim := range 2 { // the first is the waker
			t.Run(fmt.Sprint(name, victim), func(t *testing.T) {
				simulateAlarms(t, func(s *notesService) {
					s.config.NoBalance = new(true)
					replicas := []*notesReplica{s.start(), s.start()}
					r, times := replicas[victim], map[string]time.Time{}
					for _, key := range []string{"idle1", "idle2", "idle3"} {
						times[key] = r.arm(key, "a", 6*time.Second)
					}
					time.Sleep(4 * time.Second)
					for _, key := range []string{"open1", "open2", "open3"} {
						times[key] = r.arm(key, "a", 2*time.Second)
					}
					end(r)
					deadline := time.Now().Add(s.config.TTL + 2*time.Second)
					for key, at := range times {
						s.requireRing(key, at, deadline.Sub(at))
					}
				})
			})
		}
	}
}

// The outages end before and after the horizon of a scan, and the alarms are due early in them, late, and afterward.
func TestAlarmRingsAfterAnOutageOfAnyLength(t *testing.T) {
	for _, outage := range []time.Duration{time.Minute, alarm.Horizon + time.Minute, 30 * 24 * time.Hour} {
		simulateAlarms(t, func(s *notesService) {
			former := s.start()
			times := map[string]time.Time{}
			for key, delay := range map[string]time.Duration{
				"early": 20 * time.Second, "late": outage, "soon": outage + time.Minute, "far": outage + 2*alarm.Horizon,
			} {
				times[key] = former.arm(key, "a", delay)
			}
			time.Sleep(10 * time.Second) // the tenants close, so only their notes can wake them
			require.NoError(s, former.stop())
			time.Sleep(outage)
			s.start()
			for _, key := range []string{"early", "late", "soon", "far"} {
				s.requireRing(key, times[key], max(0, time.Since(times[key]))+2*time.Second)
			}
		})
	}
}

// The check at the end of the simulation has a new replica, after all others were lost.
func TestAlarmIsStoredOnlyAfterItsNote(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		r := s.start()
		r.arm("k", "a", time.Hour)
		time.Sleep(10 * time.Second)
		r.read("k")
		r.objects.inject("put alarms/", reject)
		ctx, cancel := context.WithTimeout(s.Context(), 2*time.Second)
		defer cancel()
		require.False(s, r.do(ctx, noteRequest{key: "k", style: plain, note: "b@5s"}).succeeded)
	})
}

// The former owner's listing of the notes is delayed until its successor has stored one.
func TestFormerOwnerDeletesNoNote(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		former := s.start()
		former.arm("k", "a", time.Hour)
		listing := former.objects.hold("list alarms/k")
		<-listing.first
		former.store.Partition()
		s.expireLeases()
		s.start().arm("k", "b", 10*time.Second)
		listing.release()
		time.Sleep(time.Second)
	})
}

func TestAlarmOfACommandRings(t *testing.T) {
	for name, change := range map[string]edit{"exec": execNote, "import": importNote} {
		t.Run(name, func(t *testing.T) {
			simulateAlarms(t, func(s *notesService) {
				s.start()
				s.start().arm("k", "a", time.Hour)
				time.Sleep(10 * time.Second)
				at := time.Now().Add(5 * time.Second)
				s.command("k", func(store *tenantdb.Store, held *holder.Lease) error {
					return change(nemesis{seededRun: &seededRun{notesService: s}}, store, held, "b@5s")
				})
				s.writtenAt.Store("b@5s", 2)
				s.requireRing("k", at, onTime)
			})
		})
	}
}

// command runs with the lease of a tenant that is free.
func (s *notesService) command(key string, run func(*tenantdb.Store, *holder.Lease) error) {
	store := tenantdb.NewStore(&faultyStore{memoryStore: s.objects}, s.config.Service)
	require.NoError(s, store.Bind(s.Context(), s.memory, s.clock))
	h, err := holder.New(s.memory, holder.Config{TTL: time.Minute, Clock: s.clock, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(s, err)
	defer h.Close()
	held, err := h.Acquire(s.Context(), s.config.Service+"/"+key)
	require.NoError(s, err)
	require.NoError(s, run(store, held))
	require.NoError(s, held.Release(s.Context()))
}

// The tenant is erased while the waker reads its notes. Its start callback would create it again.
func TestAlarmNeverCreatesAnErasedTenant(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.config.Callback = "/hook"
		r := s.start()
		r.arm("other", "a", 0)
		at := r.arm("erased", "a", 20*time.Second)
		delete(s.history, "erased")
		time.Sleep(time.Until(at) - time.Second)
		var once sync.Once
		r.objects.inject("list alarms/erased", func(_ context.Context, call storeCall) error {
			call.apply()
			once.Do(func() {
				s.command("erased", func(_ *tenantdb.Store, held *holder.Lease) error { return held.Forget(s.Context()) })
			})
			return nil
		})
		callbacks := s.callbacks.Load()
		time.Sleep(30 * time.Second)
		record, err := s.memory.Get(s.Context(), lease.GetRequest{Key: "tenants/erased"})
		require.NoError(s, err)
		require.Greater(s, record.Record.Epoch, record.Record.ForgottenAtEpoch, "the start has begun")
		require.Equal(s, callbacks, s.callbacks.Load())
		require.Empty(s, s.ringsOf("erased"))
		require.Empty(s, s.notes())
	})
}

// The erasure evicts the epoch that the alarm has started. Another attempt would call the start callback again.
func TestAlarmDoesNotCreateATenantThatIsErasedDuringItsStart(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.config.Callback = "/hook"
		r := s.start()
		r.arm("other", "a", 0)
		r.arm("erased", "a", 20*time.Second)
		delete(s.history, "erased")
		time.Sleep(10 * time.Second)
		accepting := r.objects.hold("put markers/erased")
		<-accepting.first
		callbacks := s.callbacks.Load()
		current, err := s.memory.Get(s.Context(), lease.GetRequest{Key: "tenants/erased"})
		require.NoError(s, err)
		evicted := current.Record
		_, err = s.memory.Release(s.Context(), lease.ReleaseRequest{Key: evicted.Key, Owner: evicted.Owner, Epoch: evicted.Epoch})
		require.NoError(s, err)
		s.command("erased", func(_ *tenantdb.Store, held *holder.Lease) error {
			time.Sleep(s.config.TTL / 2)
			return held.Forget(s.Context())
		})
		accepting.release()
		time.Sleep(30 * time.Second)
		require.Equal(s, callbacks, s.callbacks.Load())
		delete(s.shown, "erased")
		require.Empty(s, r.read("erased"), "a client can still create it")
		delete(s.history, "erased")
	})
}

// The start succeeds just after its lease has ended, so the same claim starts the tenant again, after the erasure.
func TestAlarmDoesNotCreateATenantThatIsErasedBetweenTwoStarts(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.config.Callback = "/hook"
		r := s.start()
		r.arm("other", "a", 0)
		r.arm("erased", "a", 10*time.Second)
		delete(s.history, "erased")
		time.Sleep(5 * time.Second)
		accepting := r.objects.hold("put markers/erased")
		<-accepting.first
		callbacks := s.callbacks.Load()
		s.expireLeases()
		s.command("erased", func(_ *tenantdb.Store, held *holder.Lease) error {
			accepting.release()
			time.Sleep(s.config.TTL / 2)
			return held.Forget(s.Context())
		})
		time.Sleep(10 * time.Second)
		record, err := s.memory.Get(s.Context(), lease.GetRequest{Key: "tenants/erased"})
		require.NoError(s, err)
		require.Greater(s, record.Record.Epoch, record.Record.ForgottenAtEpoch, "the second start has begun")
		require.Equal(s, callbacks, s.callbacks.Load())
	})
}

// The call waits for an upload, during which the lease ends without a timer.
func TestAlarmIsNotSentAfterTheLeaseHasEnded(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		r := s.start()
		at := r.arm("k", "a", time.Second)
		uploading := r.objects.hold("put data/k")
		var writing sync.WaitGroup
		defer writing.Wait()
		writing.Go(func() { r.do(s.Context(), noteRequest{key: "k", style: lingering, note: "b@1h"}) })
		time.Sleep(time.Until(at) + 10*time.Millisecond)
		r.store.Partition()
		s.expireLeases()
		uploading.release()
		time.Sleep(time.Second)
		require.Empty(s, s.ringsOf("k"))
	})
}

func TestAlarmRingsWhenAFenceResumes(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.config.IdleTimeout = time.Hour
		r := s.start()
		r.arm("k", "a", s.config.TTL)
		r.store.Partition()
		time.Sleep(2 * s.config.TTL)
		require.Empty(s, s.ringsOf("k"))
		r.store.Heal()
		s.requireRing("k", time.Now(), s.config.TTL)
	})
}

func TestAlarmRingsWhenTheApplicationOfASidecarReturns(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.sidecar, s.config.HangTimeout = true, 10*time.Second
		r := s.start()
		r.arm("idle", "a", 30*time.Second)
		time.Sleep(5 * time.Second)
		r.arm("open", "a", time.Second)
		hang, cancel := context.WithTimeout(s.Context(), 40*time.Second)
		defer cancel()
		r.appFault.begin(hang, true)
		<-hang.Done()
		s.requireRing("idle", time.Now(), s.config.TTL)
		require.Len(s, s.ringsOf("open"), 1)
	})
}

func TestAlarmAfterFailedStartsIsOnTimeOnceItsTenantHasRun(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		r := s.start()
		r.arm("k", "a", 10*time.Second)
		time.Sleep(8 * time.Second)
		heal := r.objects.inject("list alarms/k", func(context.Context, storeCall) error { return objects.Permanent(errors.New("denied")) })
		time.Sleep(70 * time.Second)
		heal()
		at := r.arm("k", "b", 10*time.Second)
		time.Sleep(time.Until(at) + onTime)
		rings := s.ringsOf("k")
		require.WithinRange(s, rings[len(rings)-1].at, at, time.Now())
	})
}

// Its note stays due, because only a clean close replaces that.
func TestAlarmOfATenantThatNeverClosesCleanlyBacksOff(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.config.Callback = "/hook"
		r := s.startBehind(func(_ *notesApp, _ http.ResponseWriter, request *http.Request) {
			if request.Header.Get("Leasenode-Event") == "stop" {
				assert.NoError(s, os.Remove(request.Header.Get("Leasenode-Database")))
			}
		})
		at := r.arm("k", "a", time.Minute)
		time.Sleep(time.Until(at) - time.Second)
		require.EqualValues(s, 6, s.callbacks.Load(), "each stays for 3 s, and the pauses are 1, 2, 4, 8 and 16 s")
		s.requireRing("k", at, onTime)
	})
}

// restrictedCluster has a quota, and lets a store be adopted while no tenant has an owner.
type restrictedCluster struct {
	*leasetest.Memory
	rejected atomic.Value // a key
}

func (c *restrictedCluster) Acquire(ctx context.Context, r lease.AcquireRequest) (lease.Result, error) {
	if r.Key == c.rejected.Load() {
		return lease.Result{}, &lease.ExhaustedError{Resource: "keys", Limit: 1, Key: r.Key}
	}
	return c.Memory.Acquire(ctx, r)
}

func (*restrictedCluster) Evict(context.Context, lease.EvictRequest) (lease.Result, error) {
	return lease.Result{}, errors.ErrUnsupported
}

func (*restrictedCluster) Retire(context.Context, lease.RetireRequest) ([]lease.Outcome, error) {
	return nil, errors.ErrUnsupported
}

func TestAlarmRingsDespiteAQuota(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		first := s.start()
		at := first.arm("k", "a", 20*time.Second)
		first.arm("rejected", "a", 30*time.Second)
		require.NoError(s, first.stop())

		cluster := &restrictedCluster{Memory: s.memory}
		cluster.rejected.Store(tenantdb.WakerKey(s.config.Service))
		r := &notesReplica{service: s, objects: &faultyStore{memoryStore: s.objects}}
		s.application, s.databaseStore = &notesApp{service: s, replica: r}, r.objects
		r.replica = s.service.launch(1, leasetest.NewFaulty(cluster))
		s.replicas = append(s.replicas, r)
		s.requireRing("k", at, onTime)

		cluster.rejected.Store("tenants/rejected")
		time.Sleep(20 * time.Second)
		require.Equal(s, 4, strings.Count(r.log.String(), "cannot start a tenant for its alarm yet"), "after 0, 1, 3 and 7 s")
		cluster.rejected.Store("")
		s.requireRing("rejected", time.Now(), 5*time.Second+onTime)
	})
}

func TestAlarmRingsAfterAnotherClusterHasAdoptedTheStore(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		former := s.start()
		times := map[string]time.Time{"idle": former.arm("idle", "a", 2*time.Minute)}
		time.Sleep(10 * time.Second)
		times["open"] = former.arm("open", "a", 2*time.Minute)
		former.loseHost()

		s.memory = leasetest.NewMemory(s.clock)
		store := tenantdb.NewStore(&faultyStore{memoryStore: s.objects}, s.config.Service)
		_, err := store.Adopt(s.Context(), &restrictedCluster{Memory: s.memory}, func(tenantdb.Adoption) error { return nil })
		require.NoError(s, err)
		s.start()
		s.requireRing("idle", times["idle"], onTime)
		s.requireRing("open", times["open"], onTime)
		time.Sleep(10 * time.Second)
		require.Empty(s, s.notes())
	})
}

// The alarm of one tenant was set while the backup was being made, after its notes had been copied.
// adoptInNewCluster replaces the cluster, and has it adopt the store.
func (s *notesService) adoptInNewCluster(direct *faultyStore) error {
	s.memory = leasetest.NewMemory(s.clock)
	store := tenantdb.NewStore(direct, s.config.Service)
	_, err := store.Adopt(s.Context(), &restrictedCluster{Memory: s.memory}, func(tenantdb.Adoption) error { return nil })
	return err
}

// The repair of the notes fails at first, in each of its steps.
func TestAlarmRingsAfterACopyWithoutItsNoteWasAdopted(t *testing.T) {
	for _, failing := range []string{"list alarms/incomplete", "list tenants", "put alarms/", "delete alarms/incomplete"} {
		simulateAlarms(t, func(s *notesService) {
			former := s.start()
			at := former.arm("late", "a", 3*time.Minute)
			former.loseHost()
			direct := &faultyStore{memoryStore: s.objects}
			require.NoError(s, direct.Delete(s.Context(), s.notes()))
			require.NoError(s, s.adoptInNewCluster(direct))

			heal := s.start().objects.inject(failing, func(context.Context, storeCall) error {
				return objects.Permanent(errors.New("broken"))
			})
			time.Sleep(time.Minute)
			require.Contains(s, strings.Join(s.notes(), " "), "incomplete", failing)
			require.Positive(s, heal(), failing)
			s.requireRing("late", at, onTime)
			require.NotContains(s, strings.Join(s.notes(), " "), "incomplete")
		})
	}
}

func TestAdoptionNeedsTheAlarmsPrefixUnlessThePolicyDeniesIt(t *testing.T) {
	for status, succeeds := range map[int]bool{http.StatusForbidden: true, http.StatusBadRequest: false} {
		simulateNotes(t, func(s *notesService) {
			former := s.start()
			former.write("a")
			former.loseHost()
			direct := &faultyStore{memoryStore: s.objects}
			heal := direct.inject("put alarms/", func(context.Context, storeCall) error {
				response := &smithyhttp.Response{Response: &http.Response{StatusCode: status}}
				return objects.Permanent(&awshttp.ResponseError{
					ResponseError: &smithyhttp.ResponseError{Response: response, Err: errors.New("rejected")},
				})
			})
			require.Equal(s, succeeds, s.adoptInNewCluster(direct) == nil, status)
			require.Positive(s, heal())
			if !succeeds {
				require.NoError(s, s.adoptInNewCluster(direct))
			}
			s.start().write("b")
		})
	}
}

func TestAlarmThatFailsIsRetriedAndDelaysNoOther(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.config.HangTimeout = 20 * time.Second
		r := s.start()
		s.onAlarm("failing", func(*notesReplica, *http.Request) bool { return true })
		r.arm("failing", "a", time.Second)
		const hanging = 40
		for i := range hanging {
			s.onAlarm(fmt.Sprint("hanging", i), func(_ *notesReplica, request *http.Request) bool {
				<-request.Context().Done()
				return true
			})
			r.arm(fmt.Sprint("hanging", i), "a", 3*time.Second)
		}
		r.arm("stuck", "stuck", time.Second)
		later := r.arm("stuck", "later", 100*time.Second)
		s.requireRing("healthy", r.arm("healthy", "a", 25*time.Second), onTime)

		time.Sleep(time.Until(later.Add(onTime)))
		require.True(s, slices.ContainsFunc(s.ringsOf("stuck"), func(r ring) bool { return !r.at.Before(later) }))
		require.Len(s, s.ringsOf("failing"), 7, "after 0, 1, 3, 7, 15, 31 and 63 s, although it stops in between")
		require.Len(s, s.ringsOf("hanging0"), 3, "cut after 20 s, and then after 40")
		require.Regexp(s, `an alarm has failed" key=tenants/stuck error="the handler has responded, but`, r.log.String())
		metrics := r.get(":81/metrics")
		require.Regexp(s, `\nleasenode_proxy_alarm_overdue_seconds (99|10\d)\b`, metrics)
		require.Contains(s, metrics, fmt.Sprint("\nleasenode_proxy_alarm_lateness_seconds_count ", hanging+4, "\n"))
	})
}

// A service manager replaces each replica that exits, so no process remembers a crash.
func TestAlarmThatCrashesTheApplicationWaitsEverLonger(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.onAlarm("k", func(r *notesReplica, _ *http.Request) bool {
			r.crash(errKilled)
			panic(http.ErrAbortHandler)
		})
		replicas := []*notesReplica{s.start(), s.start()}
		began := replicas[0].arm("k", "a", time.Second)
		for time.Since(began) < 250*time.Second {
			time.Sleep(time.Second)
			for i, r := range replicas {
				if r.running.Err() != nil {
					replicas[i] = s.start()
				}
			}
		}
		rings := s.ringsOf("k")
		require.Len(s, rings, 4)
		for i, want := range []float64{30, 60, 120} {
			require.InDelta(s, want+1, rings[i+1].at.Sub(rings[i].at).Seconds(), 1)
		}
		require.Regexp(s, `\nleasenode_proxy_alarm_overdue_seconds 2[45]\d\b`, replicas[0].get(":81/metrics"))
		replicas[0].sql("k", "DELETE FROM leasenode_alarms; DELETE FROM armed") // the tenant can cancel it meanwhile
		time.Sleep(5 * time.Minute)
		require.Contains(s, replicas[0].get(":81/metrics"), "\nleasenode_proxy_alarm_overdue_seconds 0\n")
	})
}

func TestAlarmThatCannotBeReadRingsOrIsOverdue(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		r := s.start()
		at := r.arm("go", "a", 20*time.Second)
		r.sql("go", "UPDATE leasenode_alarms SET at = '"+at.UTC().String()+"'")
		time.Sleep(time.Until(at) + 15*time.Second)
		require.True(s, slices.ContainsFunc(s.ringsOf("go"), func(r ring) bool { return !r.at.Before(at) }))
		require.Contains(s, r.get(":81/metrics"), "\nleasenode_proxy_alarm_overdue_seconds 0\n")

		r.sql("orm", "CREATE TABLE LeasenodeAlarms AS SELECT 1 AS at")
		time.Sleep(400 * time.Second)
		require.Regexp(s, `\nleasenode_proxy_alarm_overdue_seconds (399|400)\b`, r.get(":81/metrics"))
		require.Contains(s, r.log.String(), `LeasenodeAlarms\" must be named leasenode_alarms`)
	})
}

func TestAlarmsThatCannotBeReadAreLoggedOnce(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.config.IdleTimeout = time.Minute
		r := s.start()
		at := r.arm("k", "a", 5*time.Second)
		r.sql("k", "INSERT INTO leasenode_alarms VALUES ('tomorrow', 'stuck')")
		r.sql("view", "CREATE VIEW leasenode_alarms AS SELECT 1 AS at")
		for i := range 3 {
			time.Sleep(time.Second)
			r.arm("k", fmt.Sprint(i), time.Hour)
		}
		time.Sleep(time.Until(at.Add(onTime)))
		require.True(s, slices.ContainsFunc(s.ringsOf("k"), func(r ring) bool { return !r.at.Before(at) }))
		require.Equal(s, 1, strings.Count(r.log.String(), `leasenode_alarms.at is 'tomorrow'`), r.log.String())
		require.Equal(s, 1, strings.Count(r.log.String(), "not a view"))
	})
}

// Each call commits a step, and leaves the alarm as it is. One handler reports success, and the other an error.
func TestAlarmThatMakesProgressIsCalledEverySecond(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		r := s.start()
		for key, fails := range map[string]bool{"queue": false, "failing": true} {
			s.onAlarm(key, func(r *notesReplica, request *http.Request) bool {
				app := &notesApp{service: s, replica: r}
				assert.NoError(s, app.exec(request, "CREATE TABLE IF NOT EXISTS steps (n); INSERT INTO steps VALUES (1)"))
				return fails
			})
			r.arm(key, "stuck", time.Second)
		}
		time.Sleep(20500 * time.Millisecond)
		require.InDelta(s, 20, len(s.ringsOf("queue")), 1)
		require.Len(s, s.ringsOf("failing"), 5)
		require.NotContains(s, r.log.String(), "tenants/queue")
	})
}

func TestSlowAlarmsDelayNoOtherTenantAndAreLogged(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.config.IdleTimeout, s.config.AccessLogMinimum, s.logsAccess = time.Hour, time.Second, true
		r := s.start()
		at := time.Now().Add(30 * time.Second)
		for i := range 70 {
			s.onAlarm(fmt.Sprint("slow", i), func(*notesReplica, *http.Request) bool {
				time.Sleep(time.Duration(2+i%3) * time.Second)
				return false
			})
			r.arm(fmt.Sprint("slow", i), "a", time.Until(at))
		}
		s.requireRing("quick", r.arm("quick", "a", time.Until(at)+100*time.Millisecond), onTime)
		time.Sleep(5 * time.Second)
		require.Regexp(s, `"key":"tenants/slow1","epoch":1,"event":"alarm","status":200,"total_ms":3000`, r.access.String())
		require.NotContains(s, r.access.String(), "quick")
	})
}

// Half of the tenants are open, and the others have to start.
func TestApplicationWithFourWorkersServesDuringSlowAlarms(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.config.IdleTimeout = 20 * time.Second
		workers := make(chan struct{}, 4)
		r := s.startBehind(func(_ *notesApp, _ http.ResponseWriter, request *http.Request) {
			workers <- struct{}{}
			if request.Header.Get("Leasenode-Event") == "alarm" {
				time.Sleep(2 * time.Second)
			}
			<-workers
		})
		const tenants = 40
		r.arm("client", "a", time.Hour)
		at := time.Now().Add(time.Minute)
		for i := range tenants {
			if i == tenants/2 {
				time.Sleep(time.Until(at) - 15*time.Second)
			}
			r.arm(fmt.Sprint("t", i), "a", time.Until(at))
		}
		var waited time.Duration
		for time.Sleep(time.Until(at)); time.Since(at) < 40*time.Second; time.Sleep(100 * time.Millisecond) {
			took := timed(func() { r.read("client") })
			require.Less(s, took, 4500*time.Millisecond)
			waited += took
		}
		require.Less(s, waited, 10*time.Second)
		for i := range tenants {
			require.Len(s, s.ringsOf(fmt.Sprint("t", i)), 1)
		}
	})
}

func TestSlowAlarmDelaysNoOtherWhateverTheHealthCheckDoes(t *testing.T) {
	for name, check := range map[string]func(http.ResponseWriter){
		"fails":   func(w http.ResponseWriter) { w.WriteHeader(http.StatusServiceUnavailable) },
		"is slow": func(http.ResponseWriter) { time.Sleep(600 * time.Millisecond) },
	} {
		t.Run(name, func(t *testing.T) {
			simulateAlarms(t, func(s *notesService) {
				s.config.Health, s.config.HangTimeout, s.config.IdleTimeout = "/healthz", time.Minute, time.Hour
				var isArmed atomic.Bool
				r := s.startBehind(func(_ *notesApp, w http.ResponseWriter, request *http.Request) {
					if request.URL.Path == "/healthz" && isArmed.Load() {
						check(w)
					} else if request.URL.Path == "/alarm" && request.Header.Get("Leasenode-Key") == "slow" {
						time.Sleep(30 * time.Second)
					}
				})
				r.arm("slow", "a", 5*time.Second)
				at := time.Now().Add(7 * time.Second)
				for i := range 10 {
					r.arm(fmt.Sprint("t", i), "a", time.Until(at))
				}
				isArmed.Store(true)
				defer isArmed.Store(false)
				for i := range 10 {
					s.requireRing(fmt.Sprint("t", i), at, 2*time.Second)
				}
			})
		})
	}
}

func TestTenantThatWaitsForItsCallStartsOnce(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.config.IdleTimeout, s.config.HangTimeout = 10*time.Second, time.Minute
		worker := make(chan struct{}, 1)
		r := s.startBehind(func(_ *notesApp, _ http.ResponseWriter, request *http.Request) {
			worker <- struct{}{}
			if request.URL.Path == "/alarm" {
				time.Sleep(8 * time.Second)
			}
			<-worker
		})
		const tenants = 6
		at := time.Now().Add(30 * time.Second)
		for i := range tenants {
			r.arm(fmt.Sprint("t", i), "a", time.Until(at))
		}
		time.Sleep(time.Until(at) + tenants*9*time.Second)
		for i := range tenants {
			require.Len(s, s.ringsOf(fmt.Sprint("t", i)), 1)
			current, err := s.memory.Get(s.Context(), lease.GetRequest{Key: fmt.Sprint("tenants/t", i)})
			require.NoError(s, err)
			require.EqualValues(s, 2, current.Record.Epoch)
		}
	})
}

func TestAlarmsRespectTheCapacity(t *testing.T) {
	testsize.Full(t, "starts hundreds of tenants")
	simulateAlarms(t, func(s *notesService) {
		s.config.MaxKeys, s.config.IdleTimeout = 20, time.Hour
		tenants := 240
		first := s.start()
		midnight := time.Now().Add(time.Minute)
		for i := range tenants {
			first.arm(fmt.Sprint("t", i), "a", time.Until(midnight))
		}
		require.NoError(s, first.stop())
		r := s.start()
		r.read("regular")
		r.arm("regular", "a", time.Hour)
		epoch := r.do(s.Context(), noteRequest{key: "regular", style: plain}).epoch
		rung := func() (n int) {
			for i := range tenants {
				n += len(s.ringsOf(fmt.Sprint("t", i)))
			}
			return n
		}
		for time.Sleep(time.Until(midnight) - time.Second); rung() < tenants; time.Sleep(200 * time.Millisecond) {
			require.True(s, r.do(s.Context(), noteRequest{key: "busy", style: plain, note: fmt.Sprint(time.Now().UnixMilli(), "@1h")}).succeeded)
			require.LessOrEqual(s, r.keys(), 22, "the capacity, and the spare places")
			require.Less(s, time.Since(midnight), time.Minute)
		}
		require.Equal(s, epoch, r.do(s.Context(), noteRequest{key: "regular", style: plain}).epoch, "it was displaced")
	})
}

func TestAlarmsCostNoRequestUnlessTheyChange(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		r := s.start()
		r.arm("k", "a", 0)
		time.Sleep(10 * time.Second)
		count := func(work func()) int {
			heal := r.objects.inject("put alarms/", func(_ context.Context, call storeCall) error { call.apply(); return nil })
			work()
			time.Sleep(10 * time.Second)
			return heal()
		}
		require.Zero(s, count(func() { r.sql("k", "INSERT INTO rung VALUES (zeroblob(100000), 0, 0)") }))
		require.Equal(s, 2, count(func() {
			for i := range 20 {
				r.arm("k", fmt.Sprint(i), time.Hour-time.Duration(i)*time.Minute)
			}
		}))
		require.Zero(s, count(func() { r.sql("k", "DELETE FROM rung WHERE at = 0") }))
	})
}

func TestProxyWithoutAlarmsWarnsAndLeavesThemToTheNext(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		first := s.start()
		at := first.arm("k", "a", 20*time.Second)
		time.Sleep(time.Second) // it becomes the waker
		require.NoError(s, first.stop())
		s.config.Alarm = ""
		without := s.start()
		time.Sleep(time.Until(at))
		require.Contains(s, without.log.String(), "the store has alarms, but this proxy has no --alarm")
		without.read("k")
		without.sql("k", "DELETE FROM rung")
		s.alwaysArms = true
		without.arm("new", "a", time.Second)
		s.config.Alarm = "/alarm"
		s.start()
		require.Contains(s, without.log.String(), "has the table leasenode_alarms, but this proxy has no --alarm")
		require.Empty(s, s.ringsOf("k"))
		now := time.Now()
		s.requireRing("k", now, s.config.IdleTimeout+onTime)
		s.requireRing("new", now, s.config.IdleTimeout+onTime)
	})
}

func TestAlarmPathIsReserved(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.config.Keys, s.config.Keyless = []string{"/t/{key}/", "X-Tenant: {key}"}, []string{"/"}
		r := s.start()
		r.arm("k", "a", time.Hour)
		for _, target := range []string{
			"/alarm", "/alarm/", "/ALARM?x", "//alarm", "/./alarm", "/x/../alarm", "/%61larm", "/alarm;x", "/x/..%2falarm",
			`/x\..\alarm`, "/alarm%20", "http://other/alarm",
		} {
			for _, header := range []string{"", "X-Tenant: k\n"} {
				status := make([]byte, len("HTTP/1.1 404"))
				_, err := r.send("POST " + target + " HTTP/1.1\nHost: a\nLeasenode-Event: alarm\n" + header + "\n").Read(status)
				require.NoError(s, err)
				require.Regexp(s, "40[04]$", string(status), target)
			}
		}
		require.Empty(s, s.ringsOf("k"))
	})
}

func TestAlarmCannotBeSentInAnyProtocolOrThroughAPeer(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.config.Keys, s.config.IdleTimeout = []string{"/t/{key}/", "X-Tenant: {key}"}, time.Hour
		var arrived atomic.Int64
		owner := s.startBehind(func(_ *notesApp, _ http.ResponseWriter, r *http.Request) {
			if r.Header.Get("X-Tenant") == "" {
				return
			}
			arrived.Add(1)
			_, _ = io.Copy(io.Discard, r.Body)
			assert.Equal(s, "/other", r.URL.Path)
			assert.NotRegexp(s, "(?i)leasenode.event", fmt.Sprint(r.Header, r.Trailer))
		})
		owner.arm("k", "a", time.Hour)
		peer := s.start()
		s.config.Alarm = "" // as a release without alarms, it forwards the path
		without := s.start()
		s.config.Alarm = "/alarm"

		h2c := s.newHTTP2Client().Transport.(*http.Transport)
		h2c.DisableKeepAlives = true // a 503 ends its connection
		for _, client := range []struct {
			transport http.RoundTripper
			header    http.Header
		}{
			{s.client.Transport, http.Header{}},
			{s.client.Transport, http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}}},
			{h2c, http.Header{}},
			{h2c, http.Header{"Content-Type": {"application/grpc"}}},
		} {
			for _, r := range []*notesReplica{owner, peer, without} {
				before := arrived.Load()
				for _, target := range []string{"/other", "/alarm", "/%41larm/", "//alarm", "/x/../alarm"} {
					request := r.request(target)
					body, upload := io.Pipe()
					time.AfterFunc(50*time.Millisecond, func() { _ = upload.Close() }) // a fast body gets a length, and no trailers
					request.Method, request.Body = http.MethodPost, body
					request.Header = http.Header{"Leasenode-Event": {"alarm"}, "LEASENODE_EVENT": {"alarm"}, "leasenode.event": {"alarm"}}
					request.Trailer = request.Header.Clone()
					request.Header.Set("X-Tenant", "k")
					maps.Copy(request.Header, client.header)
					response, err := client.transport.RoundTrip(request)
					require.NoError(s, err)
					require.NoError(s, response.Body.Close())
				}
				require.Equal(s, before+1, arrived.Load(), "only /other")
			}
		}
	})
}

func TestAlarmIsAUnaryCallForAGRPCServer(t *testing.T) {
	simulateAlarms(t, func(s *notesService) {
		s.config.Alarm = "/notes.Notes/Ring"
		first := s.start()
		at := first.arm("k", "a", 20*time.Second)
		require.NoError(s, first.stop())
		r := s.startBehind(func(_ *notesApp, w http.ResponseWriter, r *http.Request) {
			message, _ := io.ReadAll(r.Body)
			if r.ProtoMajor != 2 || r.Header.Get("Content-Type") != "application/grpc" || string(message) != "\x00\x00\x00\x00\x00" {
				panic(http.ErrAbortHandler)
			}
			w.Header().Set("Grpc-Status", "0")
		})
		s.requireRing("k", at, onTime)
		require.Contains(s, r.get(":81/metrics"), `leasenode_proxy_alarm_calls_total{result="done"} 1`)
	})
}

func TestAlarmIsRejectedWhereItCannotWork(t *testing.T) {
	for reason, change := range map[string]func(*proxy.Config){
		"without --sqlite":          func(c *proxy.Config) { c.SQLite = "" },
		"with --key main":           func(c *proxy.Config) { c.Keys = []string{"main"} },
		"different from --callback": func(c *proxy.Config) { c.Callback = c.Alarm },
		`"alarm"`:                   func(c *proxy.Config) { c.Alarm = "alarm" },
		`"//"`:                      func(c *proxy.Config) { c.Alarm = "//" },
		`"/?alarm"`:                 func(c *proxy.Config) { c.Alarm = "/?alarm" },
		"without {key}":             func(c *proxy.Config) { c.Alarm = "/t/{key}/alarm" },
		`"/a/../b"`:                 func(c *proxy.Config) { c.Alarm = "/a/../b" },
	} {
		c := proxy.DefaultConfig()
		c.Service, c.Listen, c.Upstream, c.Keys = "notes", "127.0.0.1:1", "127.0.0.1:2", []string{"/t/{key}/"}
		c.SQLite, c.Alarm = t.TempDir(), "/alarm"
		change(&c)
		err := proxy.Run(t.Context(), nil, c)
		require.Equal(t, lease.CodeInvalid, lease.CodeOf(err))
		require.ErrorContains(t, err, reason)
	}
}
