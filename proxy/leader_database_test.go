//go:build unix

package proxy_test

import (
	"bufio"
	"context"
	"database/sql"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// query runs statements on the run's database, and returns the first value of the last one.
func (run *leaderRun) query(statements string) (value string, err error) {
	db, _ := sql.Open("sqlite", run.Database+"?_pragma=synchronous(OFF)")
	defer db.Close()
	err = db.QueryRow(statements).Scan(&value)
	return value, err
}

// logStep commits a letter, and returns all letters so far.
func (run *leaderRun) logStep(letter string) (string, error) {
	return run.query("CREATE TABLE IF NOT EXISTS steps (letter); INSERT INTO steps VALUES ('" + letter + "'); " +
		"SELECT group_concat(letter, '') FROM steps")
}

// migration returns a start with two commits, and middle between them. It checks that no earlier start was stored in part.
func (s *notesService) migration(middle leaderStep) leaderStep {
	return func(run *leaderRun) error {
		steps, err := run.logStep("(")
		if err != nil {
			return err
		}
		assert.Regexp(s, `^(\(\)x?)*\($`, steps)
		if err := errors.Join(middle(run), run.ctx.Err()); err != nil {
			return err
		}
		_, err = run.logStep(")")
		return err
	}
}

func (s *notesService) runOnLeader(start leaderStep) {
	s.config.Keys, s.config.Keyless = []string{"main"}, nil
	setStep(&s.program.start, start)
}

func TestLeaderStartIsStoredTogetherOrNever(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		s.runOnLeader(s.migration(func(run *leaderRun) error {
			wakeup.Sleep(run.ctx, 5*time.Second) // long enough for any upload
			if run.Lease.Epoch()%2 == 1 {
				return errKilled
			}
			return nil
		}))
		r := s.start()
		for _, want := range []string{"()", "()()"} {
			r.read("main")
			steps, err := s.currentRun().query("SELECT group_concat(letter, '') FROM steps")
			require.NoError(s, err)
			require.Equal(s, want, steps)
			s.currentRun().crash(errKilled)
			time.Sleep(time.Second)
		}
		require.Contains(s, r.log.String(), "ended during its start")
	})
}

// Each run of the loop rewrites the database, so that only the exempt versions fit.
func TestLeaderCrashLoopKeepsTheVersionFromBeforeIt(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		s.config.SQLiteRetention = 48 * time.Hour
		s.runOnLeader(func(run *leaderRun) error {
			_, err := run.query("DROP TABLE IF EXISTS large; CREATE TABLE large AS SELECT randomblob(1 << 19); SELECT 1")
			return err
		})
		r := s.start()
		r.read("main")
		store := tenantdb.NewStore(r.objects, s.config.Service)
		request := tenantdb.ExportRequest{Key: s.currentRun().Lease.Key(), Path: filepath.Join(s.tempDir, "before")}
		before, err := store.Export(s.Context(), request)
		require.NoError(s, err)

		for range 14 {
			s.currentRun().crash(errKilled)
			time.Sleep(time.Second)
			r.read("main")
		}
		time.Sleep(time.Minute)
		request.Version, request.Path = before.Version, filepath.Join(s.tempDir, "after")
		_, err = store.Export(s.Context(), request)
		require.NoError(s, err)
	})
}

func TestLeaderCommitsUntilItsExitAreStoredBeforeTheNextStart(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		s.runOnLeader(s.migration(taking(0)))
		leader := s.start()
		leader.read("main")
		standby := s.start()
		setStep(&s.program.stop, func(run *leaderRun) error {
			time.Sleep(10 * time.Second)
			_, err := run.logStep("x")
			return err
		})
		require.NoError(s, leader.stop())
		setStep(&s.program.stop, nil)
		standby.read("main")
		steps, err := s.currentRun().query("SELECT group_concat(letter, '') FROM steps")
		require.NoError(s, err)
		require.Equal(s, "()x()", steps)
	})
}

func TestLeaderServesNothingUntilItHasOpenedItsDatabase(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		s.runOnLeader(nil)
		leader, standby := s.start(), s.start()
		for _, r := range []*notesReplica{leader, standby} {
			status, text := r.fetchLine(s.Context(), noteRequest{key: "main", style: plain, note: "lost"})
			require.Equal(s, http.StatusServiceUnavailable, status)
			require.Contains(s, text, "$LEASENODE_DATABASE")
		}
		require.Contains(s, leader.log.String(), "$LEASENODE_DATABASE")

		_, err := s.currentRun().query("PRAGMA user_version")
		require.NoError(s, err)
		require.Empty(s, standby.read("main"))
		require.Len(s, s.runs(), 1)
		s.runOnLeader(s.migration(taking(0)))
	})
}

func TestLeaderThatOpensItsDatabaseOnlyForARequestStarts(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	simulate(t, func(s *service) {
		s.config.Keys, s.config.Keyless = []string{"main"}, nil
		s.config.SQLite, s.databaseStore = "memory", &faultyStore{memoryStore: &memoryStore{objects: map[string]storedObject{}}}
		warmAt := time.Now().Add(5 * time.Second)
		s.application = http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodGet && time.Now().After(warmAt) {
				_, _ = s.currentRun().query("PRAGMA user_version")
			}
		})
		require.Equal(s, "200 ", s.start().get("/"))
	})
}

func TestLeaderThatCommitsOnlyInItsStartIsWarned(t *testing.T) {
	const warning = "has committed nothing since its start"
	simulateNotes(t, func(s *notesService) {
		s.runOnLeader(s.migration(taking(0)))
		r := s.start()
		post := func() {
			for range 5 {
				r.read("main")
				request := r.request("/nothing")
				request.Method = http.MethodPost
				require.Contains(s, r.s.do(request), "200")
			}
		}
		require.True(s, r.do(s.Context(), noteRequest{key: "main", style: plain, note: "a"}).succeeded)
		post()
		require.NotContains(s, r.log.String(), warning)

		s.currentRun().crash(errKilled)
		synctest.Wait() // or the run that has crashed could serve the first read
		post()
		require.Contains(s, r.log.String(), warning)
	})
}

// An application that runs as another user fails every request. One that rejects an invented key is not at fault.
func TestApplicationThatFailsWithoutItsDatabaseIsWarned(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		r := s.start()
		r.read("other")
		for _, status := range []string{"401", "404", "503", "500"} {
			require.NotContains(s, r.log.String(), "without opening the database")
			for range 5 {
				require.Contains(s, r.get("/t/acme/fail?"+status), status)
			}
		}
		require.Regexp(s, "without opening the database.*same user", r.log.String())
	})
}

// A program that needs another journal mode would otherwise work until its first handover.
func TestLeaderFindsANewDatabaseInWALMode(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		s.runOnLeader(func(run *leaderRun) error {
			mode, err := run.query("PRAGMA journal_mode")
			assert.Equal(s, "wal", mode)
			return err
		})
		s.start().read("main")
	})
}

func TestLeaderStartOutlastsItsTimeoutWhileItWrites(t *testing.T) {
	for name, begin := range map[string]string{"commits": "", "one transaction": "BEGIN"} {
		t.Run(name, func(t *testing.T) {
			simulateNotes(t, func(s *notesService) {
				s.config.StartTimeout = 10 * time.Second
				s.runOnLeader(func(run *leaderRun) error {
					db, _ := sql.Open("sqlite", run.Database+"?_pragma=synchronous(OFF)&_pragma=cache_size(10)")
					defer db.Close()
					_, err := db.Exec("CREATE TABLE IF NOT EXISTS filler (bytes); " + begin)
					for i := 0; i < 4 && err == nil && wakeup.Sleep(run.ctx, 6*time.Second); i++ {
						_, err = db.Exec("INSERT INTO filler VALUES (zeroblob(200000))")
					}
					return err
				})
				s.start().read("main")
				require.Len(s, s.runs(), 1)
			})
		})
	}
}

func TestLeaderDownloadIsEndedOnlyByAShutdown(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		s.config.StartTimeout = 2 * time.Second
		s.runOnLeader(s.migration(taking(0)))
		first := s.start()
		first.read("main")
		require.NoError(s, first.stop())

		slow := s.launch()
		slow.objects.inject("get data/", func(ctx context.Context, call storeCall) error {
			wakeup.Sleep(ctx, 25*time.Second)
			call.apply()
			return ctx.Err()
		})
		time.Sleep(5 * time.Second)
		require.Less(s, timed(func() { require.NoError(s, slow.stop()) }), s.config.ShutdownDelay+5*time.Second)
		require.NotContains(s, slow.log.String(), "--start-timeout")
		require.Len(s, s.runs(), 1)
	})
}

func TestLeaderIsWarnedOnceOfEachOtherDatabase(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		s.runOnLeader(s.migration(taking(0)))
		s.program.open("/early.db")
		r := s.start()
		r.read("main")
		require.Contains(s, r.log.String(), "/early.db")
		s.program.open("/late.db")
		time.Sleep(time.Minute)
		require.Equal(s, 1, strings.Count(r.log.String(), "/early.db"))
		require.Equal(s, 1, strings.Count(r.log.String(), "/late.db"))
		require.Len(s, s.runs(), 1)
	})
}

func TestLeaderOutputAfterAnyUpgradeWaitsForItsCommits(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	simulate(t, func(s *service) {
		store := &faultyStore{memoryStore: &memoryStore{objects: map[string]storedObject{}}}
		s.config.Keys, s.config.Keyless = []string{"main"}, nil
		s.config.SQLite, s.databaseStore = "memory", store
		s.application = http.HandlerFunc(echoUpgrade)
		setStep(&s.program.start, func(run *leaderRun) error {
			_, err := run.logStep("a")
			return err
		})
		conn := s.start().send("GET / HTTP/1.1\nHost: a\nConnection: Upgrade\nUpgrade: DERP\n\n")
		output := bufio.NewReader(conn)
		response, err := http.ReadResponse(output, nil)
		require.NoError(s, err)
		require.Equal(s, http.StatusSwitchingProtocols, response.StatusCode)

		const outage = 2 * time.Second
		heal := store.inject("put", reject)
		time.AfterFunc(outage, func() { heal() })
		_, err = s.currentRun().logStep("b")
		require.NoError(s, err)
		_, _ = conn.Write([]byte("x"))
		require.GreaterOrEqual(s, timed(func() { _, err = output.ReadByte() }), outage)
		require.NoError(s, err)
	})
}

func TestLeaderStartThatFailsGetsTheHintsThatApply(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		s.logsInfo = true
		s.runOnLeader(func(*leaderRun) error { return errKilled })
		r := s.start()
		responseTo := func(start leaderStep) string {
			s.runOnLeader(start)
			time.Sleep(2 * s.config.TTL)
			return r.get("/plain")
		}
		require.Regexp(s, "^503 .*database import.*proxy's user", r.get("/plain"))

		require.Regexp(s, "^200 ", responseTo(s.migration(taking(0))))
		r.read("main")
		s.currentRun().crash(errKilled)
		response := responseTo(s.migration(func(*leaderRun) error { return errKilled }))
		require.Regexp(s, "^503 .*its output says why", response)
		require.NotContains(s, response, "Hint")
		response = responseTo(func(run *leaderRun) error { // as a release that refuses a newer schema
			_, err := run.query("SELECT count(*) FROM steps")
			return errors.Join(err, errKilled)
		})
		require.Regexp(s, "^503 .*its output says why", response)
		require.NotContains(s, response, "Hint")
		require.Equal(s, 1, strings.Count(r.log.String(), "started with a new database"))

		// The command meets the full disk and frees a little of it. Then the proxy's own check meets it first.
		for _, test := range []struct {
			bytes int
			delay time.Duration
		}{{5 << 20, 0}, {8 << 20, time.Minute}} {
			response = responseTo(func(run *leaderRun) error {
				r.disk.limit.Store(&diskLimit{dir: os.TempDir(), bytes: 6 << 20})
				_ = os.WriteFile(run.Database+"-spill", make([]byte, test.bytes), 0o600)
				wakeup.Sleep(run.ctx, test.delay)
				return errKilled
			})
			require.Regexp(s, "^503 .*TMPDIR is full", response)
			require.NotContains(s, response, "proxy's user")
		}
		r.disk.limit.Store(nil)
		responseTo(s.migration(taking(0)))
	})
}
