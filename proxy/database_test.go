//go:build unix

package proxy_test

import (
	"context"
	"database/sql"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// These scenarios use one key. Apart from their own assertions, simulateNotes checks their histories.
const acme = "acme"

// beginWrite returns when the application has had the time to commit. An empty note makes it a read.
func (r *notesReplica) beginWrite(style style, note string) <-chan noteResult {
	result := make(chan noteResult, 1)
	r.s.tasks.Go(func() { result <- r.do(r.s.Context(), noteRequest{acme, style, note}) })
	time.Sleep(100 * time.Millisecond)
	return result
}

func (r *notesReplica) write(note string) {
	r.s.Helper()
	result := <-r.beginWrite(plain, note)
	require.True(r.s, result.succeeded, "%+v", result)
}

// inheritor returns the only replica. It has restored the note "a", and has uploaded nothing yet.
func (s *notesService) inheritor() *notesReplica {
	first := s.start()
	first.write("a")
	require.NoError(s, first.stop())
	r := s.start()
	r.read(acme)
	return r
}

// inEveryStyle gives test the owner of the note "a", and the replica to send requests to: the owner, or another one.
func inEveryStyle(t *testing.T, test func(s *notesService, style style, owner, entry *notesReplica)) {
	for route, styles := range map[string][]style{"direct": append(styles(), rareStyles()...), "forwarded": styles()} {
		for _, style := range styles {
			t.Run(string(style)+"/"+route, func(t *testing.T) {
				simulateNotes(t, func(s *notesService) {
					owner := s.start()
					owner.write("a")
					entry := owner
					if route == "forwarded" {
						entry = s.start()
					}
					test(s, style, owner, entry)
				})
			})
		}
	}
}

// restoreSteps returns the calls of a restore, in order.
func restoreSteps() []string { return []string{"list data", "get data", "put markers"} }

func TestGateHoldsWritesAndReadsUntilTheUpload(t *testing.T) {
	inEveryStyle(t, func(s *notesService, style style, owner, entry *notesReplica) {
		uploads := owner.objects.hold("put data/" + acme)
		write := entry.beginWrite(style, "b")
		read := entry.beginWrite(style, "")
		time.Sleep(2 * s.config.TTL) // a slow store does not cost the lease
		require.Empty(s, write)
		require.Empty(s, read)
		require.Equal(s, 1, uploads.release())
		require.Equal(s, []string{"a", "b"}, (<-write).list)
		require.Equal(s, []string{"a", "b"}, (<-read).list)
	})
}

// c commits during the upload of b, and needs the next one. A streamed response is read ahead while its header waits
// for b. A lingering one begins only after b is stored.
func TestGateHoldsAWriteThatCommitsDuringAnotherUpload(t *testing.T) {
	for _, style := range []style{plain, streamed, lingering} {
		t.Run(string(style), func(t *testing.T) {
			simulateNotes(t, func(s *notesService) {
				owner := s.inheritor()
				first := owner.objects.hold("put data/" + acme)
				b := owner.beginWrite(plain, "b")
				c := owner.beginWrite(style, "c")
				second := owner.objects.hold("put data/" + acme)
				first.release()
				require.True(s, (<-b).succeeded)
				time.Sleep(2 * time.Second)
				require.Empty(s, c)
				second.release()
				require.True(s, (<-c).succeeded)
			})
		})
	}
}

// No timer tells the owner that its lease has ended during the upload. Only reading the clock afterward does.
func TestGateChecksTheLeaseAfterTheUpload(t *testing.T) {
	inEveryStyle(t, func(s *notesService, style style, owner, entry *notesReplica) {
		uploads := owner.objects.hold("put data/" + acme)
		write := entry.beginWrite(style, "b")
		owner.store.Partition()
		s.expireLeases()
		require.Equal(s, 1, uploads.release())
		result := <-write
		require.False(s, result.succeeded)
		if style == plain || style == bodiless {
			require.Equal(s, http.StatusBadGateway, result.status)
		}
	})
}

func TestGateFailsResponsesWhileTheStoreIsDown(t *testing.T) {
	inEveryStyle(t, func(s *notesService, style style, owner, entry *notesReplica) {
		owner.objects.inject("", reject)
		write := entry.beginWrite(style, "b")
		read := entry.beginWrite(style, "")
		require.False(s, (<-write).succeeded)
		require.False(s, (<-read).succeeded)
	})
}

// A new tenant's first upload is a marker, a file and an index entry.
func TestUploadIsRetried(t *testing.T) {
	for name, fault := range map[string]storeFault{"rejected": reject, "response lost": loseResponse} {
		for _, step := range []string{"put markers", "put data", "put index"} {
			t.Run(name+"/"+step, func(t *testing.T) {
				simulateNotes(t, func(s *notesService) {
					owner := s.start()
					heal := owner.objects.inject(step, fault)
					write := owner.beginWrite(plain, "b")
					require.Empty(s, write)
					require.Positive(s, heal())
					require.True(s, (<-write).succeeded)
				})
			})
		}
	}
}

// The owner is fenced during an upload, but renews its lease before the cluster lets it expire.
func TestUploadsContinueWhenTheLeaseResumes(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		owner := s.inheritor()
		before := <-owner.beginWrite(plain, "")
		uploads := owner.objects.hold("put data/" + acme)
		write := owner.beginWrite(plain, "b")
		owner.store.FailAll(leasetest.Renew, leasetest.Fault{LoseResponse: true})
		require.False(s, (<-write).succeeded)
		require.Equal(s, 1, uploads.release())
		owner.store.FailAll(leasetest.Renew, leasetest.Fault{})
		owner.read(acme)
		after := <-owner.beginWrite(plain, "c")
		require.Equal(s, []string{"a", "b", "c"}, after.list)
		require.Equal(s, before.epoch, after.epoch)
	})
}

// An attempt that has failed lands after its retry has been merged with later uploads, and deleted.
func TestUploadThatWasAbandonedChangesNothing(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		owner := s.start()
		owner.write("a")
		attempts := make(chan storeCall, 100)
		heal := owner.objects.inject("put data/"+acme, func(ctx context.Context, call storeCall) error {
			attempts <- call
			return reject(ctx, call)
		})
		write := owner.beginWrite(plain, "b")
		require.Positive(s, heal())
		require.True(s, (<-write).succeeded)
		for i := range 40 {
			owner.write(fmt.Sprint(i))
		}
		files := s.objects.files()
		(<-attempts).apply()
		require.Equal(s, files+1, s.objects.files())
	})
}

// The former owner's upload lands just before a step of the next owner's restore. Whether or not that owner sees it,
// the one after must agree.
func TestRestoreDecidesTheFateOfALateUpload(t *testing.T) {
	for step, want := range map[string][]string{
		"list data":   {"a", "late"},
		"get data":    {"a"},
		"put markers": {"a"},
	} {
		for _, callback := range []string{"", "/hook"} { // a start callback delays the marker
			t.Run(step+callback, func(t *testing.T) {
				simulateNotes(t, func(s *notesService) {
					s.config.Callback = callback
					former := s.start()
					former.write("a")
					next := s.start()
					uploads := former.objects.hold("put data/" + acme)
					write := former.beginWrite(plain, "late")
					former.store.Partition()
					require.False(s, (<-write).succeeded)

					heal := next.objects.inject(step, uploads.landFirst)
					require.Equal(s, want, next.read(acme))
					next.loseHost()
					require.Equal(s, want, s.start().read(acme))
					require.Positive(s, heal())
				})
			})
		}
	}
}

// A tenant without objects gets no marker from an owner that only reads. So once such an owner has responded, an earlier
// one must not upload its first file.
func TestFirstUploadOfANewTenantIsNeverLate(t *testing.T) {
	for _, step := range []string{"put markers", "put data"} {
		t.Run(step, func(t *testing.T) {
			simulateNotes(t, func(s *notesService) {
				former := s.start()
				former.read(acme)
				next := s.start()
				calls := former.objects.hold(step)
				write := former.beginWrite(plain, "late")
				former.store.Partition()
				require.False(s, (<-write).succeeded)
				require.Empty(s, next.read(acme))
				require.Equal(s, 1, calls.release())
				time.Sleep(time.Second)
			})
		})
	}
}

func TestRestoreOutlastsABriefFailureOfTheStore(t *testing.T) {
	for _, step := range append(restoreSteps(), "get index") {
		for name, fault := range map[string]storeFault{"rejected": reject, "ignored": delay(time.Hour)} {
			t.Run(step+"/"+name, func(t *testing.T) {
				simulateNotes(t, func(s *notesService) {
					require.NoError(s, s.inheritor().stop())
					r := s.start()
					heal := r.objects.inject(step, fault)
					began := time.Now()
					write := r.beginWrite(plain, "b")
					time.Sleep(time.Second)
					require.Positive(s, heal())
					require.Equal(s, []string{"a", "b"}, (<-write).list)
					require.Less(s, time.Since(began), 3*time.Second)
				})
			})
		}
	}
}

// Two requests give up, but the download continues, and serves the third.
func TestSlowRestoreOutlastsItsRequest(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		require.NoError(s, s.inheritor().stop())
		s.config.SQLiteTimeout = 5 * time.Minute
		r := s.start()
		downloads := r.objects.hold("get data")
		for range 2 {
			require.Equal(s, http.StatusServiceUnavailable, (<-r.beginWrite(plain, "")).status)
		}
		downloads.release()
		result := <-r.beginWrite(plain, "")
		require.Equal(s, []string{"a"}, result.list)
		require.Equal(s, 3, result.epoch)
	})
}

func TestRestoreThatFailsServesNothing(t *testing.T) {
	for _, step := range restoreSteps() {
		t.Run(step, func(t *testing.T) {
			simulateNotes(t, func(s *notesService) {
				require.NoError(s, s.inheritor().stop())
				r := s.start()
				heal := r.objects.inject(step, reject)
				require.Equal(s, http.StatusServiceUnavailable, (<-r.beginWrite(plain, "b")).status)
				require.Positive(s, heal())
				require.Equal(s, []string{"a"}, r.read(acme))
			})
		})
	}
}

// A restore stalls until a later owner has written, and has deleted the files that the restore needs.
func TestRestoreThatIsOvertakenChangesNothing(t *testing.T) {
	for _, step := range restoreSteps() {
		t.Run(step, func(t *testing.T) {
			simulateNotes(t, func(s *notesService) {
				require.NoError(s, s.inheritor().stop())
				slow := s.start()
				calls := slow.objects.hold(step + "/" + acme)
				write := slow.beginWrite(plain, "stale")
				slow.store.Partition()
				next := s.start()
				next.read(acme)
				next.write("b")
				require.Equal(s, 1, calls.release())
				require.False(s, (<-write).succeeded)
			})
		})
	}
}

// To the former owner, its late snapshot has replaced the file with "a". But the next owner depends on that file.
func TestDeletionNeedsTheLease(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		former := s.inheritor()
		next := s.start()
		uploads := former.objects.hold("put data/" + acme)
		write := former.beginWrite(streamed, "late")
		former.store.Partition()
		require.False(s, (<-write).succeeded)
		require.Equal(s, []string{"a"}, next.read(acme))
		require.Equal(s, 1, uploads.release())
		time.Sleep(time.Minute)
		require.Equal(s, 2, s.objects.files())
	})
}

func TestDeletionThatFailsDelaysNoResponseAndIsRetried(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		owner := s.inheritor()
		heal := owner.objects.inject("delete", reject)
		owner.write("b")
		owner.write("c")
		require.Positive(s, heal())
		require.Equal(s, 3, s.objects.files())
		s.await("the first epoch is deleted", func() bool { return s.objects.files() == 2 })
	})
}

func TestDeletionThatLandsInsideARestoreIsHarmless(t *testing.T) {
	for _, step := range restoreSteps() {
		t.Run(step, func(t *testing.T) {
			simulateNotes(t, func(s *notesService) {
				former := s.inheritor()
				deletions := former.objects.hold("delete data/" + acme)
				former.write("b")
				require.Len(s, deletions.first, 1)
				former.loseHost()
				next := s.start()
				heal := next.objects.inject(step, deletions.landFirst)
				require.Equal(s, []string{"a", "b"}, next.read(acme))
				require.Positive(s, heal())
			})
		})
	}
}

// No response has acknowledged the commit, but the key waits a moment for its upload.
func TestCrashKeepsACommitThatIsStoredPromptly(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		owner, next := s.start(), s.start()
		owner.write("a")
		uploads := owner.objects.hold("put data/" + acme)
		owner.beginWrite(plain, "b")
		owner.crash(errKilled)
		synctest.Wait() // a request that arrives before the owner has noticed the crash gets 503
		read := next.beginWrite(plain, "")
		time.Sleep(500 * time.Millisecond)
		uploads.release()
		require.Equal(s, []string{"a", "b"}, (<-read).list)
	})
}

func TestCrashReleasesTheKeyDespiteASilentStore(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		owner, next := s.start(), s.start()
		owner.write("a")
		defer owner.objects.hold("").release()
		crashedAt := time.Now()
		owner.crash(errKilled)
		synctest.Wait()
		require.Equal(s, []string{"a"}, next.read(acme))
		require.Less(s, time.Since(crashedAt), 2*time.Second, "the limit is 1 s")
	})
}

// writeToTenants writes to the keys k0, k1 and so on.
func (r *notesReplica) writeToTenants(tenants int, note string) {
	var writers sync.WaitGroup
	for i := range tenants {
		writers.Go(func() { r.do(r.s.Context(), noteRequest{fmt.Sprint("k", i), plain, note}) })
	}
	writers.Wait()
}

// The wait must not grow with the tenants, or thousands would outlast a service manager's grace period.
func TestShutdownWithNothingToUploadWaitsOnceForASilentStore(t *testing.T) {
	const tenants = 100
	shutdownTime := func(silent ...string) (took time.Duration) {
		simulateNotes(t, func(s *notesService) {
			owner := s.start()
			owner.writeToTenants(tenants, "a")
			for _, prefix := range silent {
				defer owner.objects.hold(prefix).release()
			}
			began := time.Now()
			require.NoError(s, owner.stop())
			took = time.Since(began)
		})
		return took
	}
	require.InDelta(t, 5, (shutdownTime("put markers", "list data/k") - shutdownTime()).Seconds(), 0.5)
}

// A call to a file system ignores its context. The keys with WebSockets are released together.
func TestShutdownReleasesKeysDespiteAMarkerOnAHungMount(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		owner, next := s.start(), s.start()
		owner.write("a")
		_, _ = owner.openSocket("/t/" + acme + "/upgraded")
		hung := make(chan struct{})
		defer close(hung)
		owner.objects.inject("put markers", func(context.Context, storeCall) error {
			<-hung
			return context.Canceled
		})
		owner.signal()
		<-owner.running.Done()
		exitedAt := time.Now()
		require.Equal(s, []string{"a"}, next.read(acme))
		require.Less(s, time.Since(exitedAt), 6*time.Second, "the limit is 5 s")
	})
}

// The replica steps aside while its tenant waits for the listing.
func TestShutdownWithoutTheStoreReportsNoLostCommits(t *testing.T) {
	for lostAfter := time.Duration(0); lostAfter < 8*time.Second; lostAfter += time.Second {
		simulateNotes(t, func(s *notesService) {
			s.config.ShutdownDelay = 7 * time.Second
			owner := s.start()
			owner.write("a")
			s.start()
			owner.signal()
			time.Sleep(lostAfter)
			defer owner.objects.hold("").release()
			<-owner.exited
			require.NoError(s, owner.err, "the store was lost after %v", lostAfter)
		})
	}
}

// queueFor serves one call at a time, and counts them.
func queueFor(requestTime time.Duration, served *atomic.Int64) storeFault {
	connection := make(chan struct{}, 1)
	return func(ctx context.Context, call storeCall) error {
		select {
		case connection <- struct{}{}:
			defer func() { <-connection }()
		case <-ctx.Done():
		}
		if !wakeup.Sleep(ctx, requestTime) {
			return context.Cause(ctx)
		}
		call.apply()
		served.Add(1)
		return nil
	}
}

// The last request waits for twice as long as a single tenant would.
func TestShutdownAuditsAndMarksTenantsThatQueueForTheStore(t *testing.T) {
	const tenants, requestTime = 20, 250 * time.Millisecond
	simulateNotes(t, func(s *notesService) {
		owner := s.start()
		owner.writeToTenants(tenants, "a")

		var served atomic.Int64
		queue := queueFor(requestTime, &served)
		owner.objects.inject("list data/k", queue)
		owner.objects.inject("put markers", queue)
		require.NoError(s, owner.stop())
		require.GreaterOrEqual(s, served.Load(), int64(2*tenants))
	})
}

// The listings wait behind other tenants' last uploads, which take twice as long as a silent store would get.
func TestShutdownAuditsTenantsWhileTheStoreIsBusyWithUploads(t *testing.T) {
	const tenants, requestTime = 20, 500 * time.Millisecond
	simulateNotes(t, func(s *notesService) {
		s.config.ShutdownDelay = 0
		owner := s.start()
		owner.write("a")
		owner.write("b")
		owner.writeToTenants(tenants, "a")
		s.loseUpload(2)
		owner.objects.inject("put data/k", queueFor(requestTime, new(atomic.Int64)))
		markers, listings := owner.objects.hold("put markers"), owner.objects.hold("list data")
		s.tasks.Go(func() {
			owner.writeToTenants(tenants, "b")
			markers.release()
			listings.release()
		})
		time.Sleep(requestTime / 2)
		require.NoError(s, owner.stop())
		require.Equal(s, []string{"a", "b"}, s.start().read(acme))
	})
}

// loseUpload deletes the object of an epoch's nth upload from the store.
func (s *notesService) loseUpload(n int) {
	s.objects.mu.Lock()
	defer s.objects.mu.Unlock()
	before := len(s.objects.objects)
	maps.DeleteFunc(s.objects.objects, func(name string, _ storedObject) bool {
		return strings.Contains(name, fmt.Sprintf(".%d-from-", n))
	})
	require.Len(s, s.objects.objects, before-1)
}

// A key with a WebSocket stops only when the application exits. Its database must still close before the release.
func TestExitOfTheApplicationRepairsTheStore(t *testing.T) {
	for name, exit := range map[string]func(*notesReplica){
		"shutdown": func(r *notesReplica) { require.NoError(r.s, r.stop()) },
		"shutdown with a slow store": func(r *notesReplica) {
			r.objects.inject("list", func(ctx context.Context, call storeCall) error {
				if !wakeup.Sleep(ctx, 4*time.Second) { // longer than a crash waits
					return context.Cause(ctx)
				}
				call.apply()
				return nil
			})
			require.NoError(r.s, r.stop())
		},
		"shutdown with a dead connection": func(r *notesReplica) {
			var attempts atomic.Int64
			r.objects.inject("list data/"+acme, func(ctx context.Context, call storeCall) error {
				if attempts.Add(1) == 1 {
					<-ctx.Done()
				}
				if !wakeup.Sleep(ctx, 100*time.Millisecond) {
					return context.Cause(ctx)
				}
				call.apply()
				return nil
			})
			require.NoError(r.s, r.stop())
		},
		"crash": func(r *notesReplica) {
			r.crash(errKilled)
			<-r.exited
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulateNotes(t, func(s *notesService) {
				s.config.SQLiteTimeout = time.Second // the repair has 5 s anyway
				owner := s.start()
				owner.write("a")
				owner.write("b")
				_, _ = owner.openSocket("/t/" + acme + "/upgraded")
				s.loseUpload(2)
				exit(owner)
				require.Equal(s, []string{"a", "b"}, s.start().read(acme))
			})
		})
	}
}

// The keys have WebSockets, so they stop only when the application exits.
func TestExitOfTheApplicationReleasesEachKeyWhenItsDatabaseHasClosed(t *testing.T) {
	for name, test := range map[string]struct {
		exit  func(*notesReplica)
		limit time.Duration // for the slow key
	}{
		"shutdown": {func(r *notesReplica) { r.signal() }, 5 * time.Second},
		"crash":    {func(r *notesReplica) { r.crash(errKilled) }, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			simulateNotes(t, func(s *notesService) {
				owner := s.start()
				owner.writeToTenants(2, "a")
				_, _ = owner.openSocket("/t/k0/upgraded")
				_, _ = owner.openSocket("/t/k1/upgraded")
				defer owner.objects.hold("list data/k0").release()
				test.exit(owner)
				<-owner.running.Done()

				time.Sleep(test.limit / 2)
				require.True(s, s.isLeased("k0"), "its database is still closing")
				require.False(s, s.isLeased("k1"))
				time.Sleep(test.limit)
				require.False(s, s.isLeased("k0"))
			})
		})
	}
}

func (s *notesService) isLeased(key string) bool {
	current, err := s.memory.Get(s.Context(), lease.GetRequest{Key: s.config.Service + "/" + key})
	require.NoError(s, err)
	return current.Remaining > 0
}

// The server may have outlived the command.
func TestExitThatIsNotProvedReleasesNoKeyWhoseDatabaseHasClosed(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		s.hidesProcesses = true
		owner := s.start()
		const tenants = 16 // a wrong release races with the holder's end, and loses half of the time
		owner.writeToTenants(tenants, "a")
		owner.crash(errKilled)
		time.Sleep(s.config.TTL / 2)
		for i := range tenants {
			require.True(s, s.isLeased(fmt.Sprint("k", i)))
		}
	})
}

// Whoever stops a replica may be about to delete its disk.
func TestShutdownFailsIfItHasKeptTheOnlyCopy(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		owner := s.start()
		owner.write("a")
		owner.write("b")
		s.objects.mu.Lock()
		stored := maps.Clone(s.objects.objects)
		s.objects.mu.Unlock()
		s.loseUpload(2)
		owner.objects.inject("put data", reject)
		require.ErrorContains(s, owner.stop(), s.config.Service+"/"+acme+" is kept in "+s.tempDir+"/leasenode-kept-")

		s.objects.mu.Lock()
		defer s.objects.mu.Unlock()
		maps.Copy(s.objects.objects, stored) // for the check of the history
	})
}

// A background job has committed just before the stop. Its neighbor closes cleanly.
func TestShutdownFailsIfItDiscardsACommit(t *testing.T) {
	obstruct := func(r *notesReplica, path string) {
		require.NoError(r.s, os.Mkdir(filepath.Dir(path)+"/pages-1.1.2-from-1.1.1.ltx", 0o700))
	}
	for name, test := range map[string]struct {
		fault   func(r *notesReplica, path string)
		crashes bool
	}{
		"store":                    {fault: func(r *notesReplica, _ string) { r.objects.inject("put data/"+acme, reject) }},
		"local file":               {fault: obstruct},
		"local file after a crash": {fault: obstruct, crashes: true},
	} {
		t.Run(name, func(t *testing.T) {
			simulateNotes(t, func(s *notesService) {
				s.config.ShutdownDelay, s.config.SQLiteTimeout = 0, time.Second
				owner := s.start()
				owner.write("a")
				paths, _ := filepath.Glob(s.tempDir + "/*/*/*/db.sqlite")
				require.Len(s, paths, 1)
				owner.writeToTenants(1, "a")
				var lingerer sync.WaitGroup
				defer lingerer.Wait()
				if test.crashes { // during the drain, which a request prolongs; the WebSocket keeps the key until then
					_, _ = owner.openSocket("/t/" + acme + "/upgraded")
					lingerer.Go(func() { owner.do(s.Context(), noteRequest{key: "k0", style: lingering}) })
					time.Sleep(100 * time.Millisecond)
					owner.signal()
					time.Sleep(100 * time.Millisecond)
				}
				test.fault(owner, paths[0])
				job := must(sql.Open("sqlite", paths[0]))
				must(job.Exec("CREATE TABLE job (data)"))
				require.NoError(s, job.Close())
				if test.crashes {
					owner.crash(errKilled)
				}
				require.ErrorContains(s, owner.stop(), "could not be stored")
			})
		})
	}
}

// The marker lets the next owner notice a later loss. A sidecar closes its holder, and releases nothing.
func TestCrashOfTheApplicationMarksTheLastVersion(t *testing.T) {
	for name, sidecar := range map[string]bool{"command": false, "sidecar": true} {
		t.Run(name, func(t *testing.T) {
			simulateNotes(t, func(s *notesService) {
				s.sidecar = sidecar
				owner := s.start()
				owner.write("a")
				owner.write("b")
				owner.crash(errKilled)
				s.await("the last version is marked", func() bool {
					return slices.ContainsFunc(s.objects.list("tenants"), func(o objects.Object) bool {
						return strings.HasSuffix(o.Name, "-at-1.1.2")
					})
				})
			})
		})
	}
}

// Other tenants keep stopping, and the store responds to them.
func TestStopGivesUpOnItsOwnListingAtTheTimeout(t *testing.T) {
	const tenants, requestTime = 20, time.Second
	simulateNotes(t, func(s *notesService) {
		s.config.SQLiteTimeout = 8 * time.Second
		owner := s.start()
		owner.write("a")
		owner.writeToTenants(tenants, "a")
		owner.objects.inject("list data/k", queueFor(requestTime, new(atomic.Int64)))
		defer owner.objects.hold("list data/" + acme).release()
		began := time.Now()
		require.NoError(s, owner.stop())
		require.Less(s, time.Since(began), tenants*requestTime)
	})
}

// With the defaults, even 65,536 descriptors are too few for the capacity.
func TestGoodStartWithDatabasesLogsNoWarning(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		s.config.MaxKeys = 1 << 30
		owner := s.start()
		owner.write("a")
		require.NotContains(s, owner.log.String(), "WARN")
	})
}
