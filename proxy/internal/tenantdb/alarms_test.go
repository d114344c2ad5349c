//go:build unix

package tenantdb

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

func withAlarms(c *Config) { c.Alarms = true }

func (o owner) alarms() Alarms {
	o.t.Helper()
	o.flush()
	a, err := o.Alarms(o.t.Context())
	require.NoError(o.t, err)
	return a
}

func TestAlarmsTakeTimesAsSQLiteWritesThem(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		o := newSerialService(t).replica(withAlarms).start(acme)
		require.False(t, o.alarms().Exists)
		o.exec("CREATE TABLE Leasenode_Alarms (id, AT)")
		const when = "'2027-01-15 09:30:00'"
		want := time.Date(2027, 1, 15, 9, 30, 0, 0, time.UTC).UnixMilli() + 1
		for value, offset := range map[string]int64{
			"unixepoch(" + when + ")": 0, "unixepoch(" + when + ") + 0.25": 250, "1000 * unixepoch(" + when + ") + 7": 7,
			"strftime('%s', " + when + ")": 0, "strftime('%s', " + when + ") || '007'": 7, "julianday(" + when + ")": 0,
			"datetime(" + when + ")": 0, "date(" + when + ")": -34200e3, "'2027-01-15T09:30:00.120Z'": 120,
			"'2027-01-15T10:30:00+01:00'": 0, "'2027-01-15 09:30:00.000400'": 0, "'2027-01-15 09:30:00.000 +00:00'": 0,
			"0": 1 - want, "-1": 1 - want,
		} {
			o.exec("DELETE FROM leasenode_alarms; INSERT INTO leasenode_alarms VALUES (1, " + value + "), (2, NULL)")
			require.Equal(t, Alarms{Exists: true, Times: []int64{want + offset}}, o.alarms(), value)
		}
		for _, value := range []string{"'tomorrow'", "''", "'now'", "X'31'", "1800005400000000", "'15/01/2027'", "'2027-13-01'", "'2027-01-15 09:30:00 +0000 UTC'"} {
			o.exec("DELETE FROM leasenode_alarms; INSERT INTO leasenode_alarms VALUES (1, " + value + "), (2, " + when + ")")
			a := o.alarms()
			require.Equal(t, []int64{local.UnreadableTime, want}, a.Times, value)
			require.ErrorContains(t, a.Problem, "leasenode_alarms.at is "+value, value)
		}
		o.exec("ALTER TABLE leasenode_alarms RENAME at TO due")
		require.ErrorContains(t, o.alarms().Problem, "no such column: at")
		require.Equal(t, []int64{local.UnreadableTime}, o.alarms().Times)
		o.exec("DROP TABLE leasenode_alarms")
		require.Zero(t, o.alarms())

		for _, name := range []string{"LeasenodeAlarms", "notes_leasenodealarm", "leasenode_alarms's"} {
			o.exec(fmt.Sprintf("CREATE TABLE %q (at)", name))
			require.ErrorContains(t, o.alarms().Problem, name)
			require.Empty(t, o.alarms().Times)
			o.exec(fmt.Sprintf("INSERT INTO %q VALUES (2e9)", name))
			require.Equal(t, []int64{local.UnreadableTime}, o.alarms().Times)
			o.exec("CREATE TABLE leasenode_alarms AS SELECT 3e9 AS at")
			if mayBeAnArchive := strings.HasSuffix(name, "'s"); mayBeAnArchive {
				require.Equal(t, Alarms{Exists: true, Times: []int64{3e12 + 1}}, o.alarms())
			} else {
				require.Equal(t, []int64{local.UnreadableTime, 3e12 + 1}, o.alarms().Times)
			}
			o.exec(fmt.Sprintf("DROP TABLE leasenode_alarms; DROP TABLE %q", name))
		}
	})
}

func TestAlarmsAreLimitedToTheEarliest(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		o := newSerialService(t).replica(withAlarms).start(acme)
		o.exec(`CREATE TABLE leasenode_alarms AS WITH RECURSIVE n(at) AS (SELECT 9e8 + ? UNION ALL SELECT at - 1 FROM n WHERE at > 9e8)
		SELECT at FROM n`, local.MaxAlarms+10)
		times := o.alarms().Times
		require.Len(t, times, local.MaxAlarms)
		require.EqualValues(t, 9e11+1, times[0])

		// A handler that does a few of them per call must not seem to fail.
		o.exec("UPDATE leasenode_alarms SET at = 9e8 WHERE rowid > 1")
		require.Len(t, o.alarms().Times, local.MaxAlarms+10)
	})
}

// One row is due each second, in a unit that takes turns. As time passes, all due rows and the next must be known.
func TestPendingAlarmsAreReadOnlyAsTheyComeNear(t *testing.T) {
	const rows = 1200
	for name, setUp := range map[string]string{
		"no index":    "SELECT 1",
		"index":       "CREATE INDEX i ON leasenode_alarms (AT, id)",
		"index, text": "CREATE INDEX i ON leasenode_alarms (at); UPDATE leasenode_alarms SET at = datetime(at, 'auto', '+9 hours') || '+09:00' WHERE id % 6 = 0",
	} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				o := newSerialService(t).replica(withAlarms).start(acme)
				began := time.Now()
				o.exec(`CREATE TABLE leasenode_alarms AS WITH RECURSIVE n(id) AS (SELECT ?2 UNION ALL SELECT id - 1 FROM n WHERE id > 1)
					SELECT id, CASE id % 3 WHEN 0 THEN ?1 + id WHEN 1 THEN 1000 * (?1 + id) ELSE julianday(?1 + id, 'unixepoch') END AS at
					FROM n`, began.Unix(), rows)
				o.exec(setUp)
				for _, second := range []int{0, 50, 190, 200, 400} {
					time.Sleep(time.Until(began.Add(time.Duration(second)*time.Second + 500*time.Millisecond)))
					times := o.alarms().Times
					require.Less(t, len(times), second+200)
					require.Greater(t, len(times), second)
					for i := range second + 1 {
						require.Equal(t, began.UnixMilli()+int64(i+1)*1000+1, times[i], "second %d", second)
					}
				}
				o.exec("INSERT INTO leasenode_alarms VALUES (0, 1800005400000000)")
				require.EqualValues(t, local.UnreadableTime, o.alarms().Times[0])
			})
		})
	}
}

// Its owner has no --alarm, and stops or dies.
func TestAlarmHasANoteWhoeverStoresIt(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		notes := func() (times []int64) {
			all, err := r.config.Store.tenant(acme).listNotes(t.Context())
			require.NoError(t, err)
			for _, n := range all {
				times = append(times, max(0, n.At.UnixMilli()))
			}
			return times
		}
		r.start(acme).write("a").stop()
		require.NoDirExists(t, filepath.Join(r.dir, alarmsDir))

		o := r.start(acme).write("b")
		o.exec("CREATE TABLE leasenode_alarms AS SELECT 2e9 AS at")
		o.flush()
		require.Equal(t, []int64{0}, notes())
		o.stop()
		require.Equal(t, []int64{2e12 + 1}, notes())
		r.start(acme).stop()
		require.Equal(t, []int64{2e12 + 1}, notes(), "an owner that only reads leaves it")
		o = r.start(acme)
		o.exec("DELETE FROM leasenode_alarms")
		o.stop()
		require.Empty(t, notes())
	})
}

// The table has interior and overflow pages, and moves within the file.
func TestAlarmsAreReadAgainAfterAnyChangeToThem(t *testing.T) {
	for seed := range testsize.Pick[uint64](12, 3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				random := rand.New(rand.NewPCG(seed, 0))
				r := newSerialService(t).replica(withAlarms)
				o := r.start(acme)
				o.exec(fmt.Sprintf("PRAGMA auto_vacuum = %d; VACUUM; CREATE TABLE other (v)", seed%3))
				o.exec("CREATE TABLE leasenode_alarms (id INTEGER PRIMARY KEY, body, at)" + []string{"", " WITHOUT ROWID"}[seed%2])
				skipped := 0
				for range 150 {
					at, id := 2e9+random.IntN(1e6), random.IntN(30)
					o.exec([]string{
						fmt.Sprintf("REPLACE INTO leasenode_alarms VALUES (%d, zeroblob(%d), %d)", id, 1<<random.IntN(14), at),
						fmt.Sprintf("UPDATE leasenode_alarms SET at = %d WHERE id = (SELECT min(id) FROM leasenode_alarms WHERE id >= %d)", at, id),
						fmt.Sprintf("DELETE FROM leasenode_alarms WHERE id = %d", id),
						"INSERT INTO other VALUES (zeroblob(20000))", "DELETE FROM other; PRAGMA incremental_vacuum",
					}[random.IntN(5)])
					switch random.IntN(30) {
					case 0:
						o.exec("VACUUM")
					case 1:
						o.stop()
						o = r.start(acme)
					}
					o.flush()
					if !o.copy.AlarmsChanged() {
						skipped++
					}
					want := o.query("SELECT '[' || coalesce(group_concat(1000 * at + 1, ' ' ORDER BY at), '') || ']' FROM leasenode_alarms")
					require.Equal(t, want, fmt.Sprint(o.alarms().Times))
				}
				require.Greater(t, skipped, 20, "other writes need no read")
			})
		})
	}
}

func TestAlarmsDoNotCountAsAUseOfTheDatabase(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica(withAlarms)
		o := r.start(acme)
		o.exec("CREATE TABLE leasenode_alarms AS SELECT 2e9 AS at")
		o.stop()
		o = r.start(acme)
		require.Len(t, o.alarms().Times, 1)
		require.False(t, o.Used())
		o.notes()
		require.True(t, o.Used())
	})
}

// An earlier version has stored the row without a note.
func TestCommandThatChangesNothingAddsAMissingNote(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		o := r.start(acme)
		o.exec("CREATE TABLE leasenode_alarms AS SELECT 2e9 AS at")
		o.stop()
		require.NoError(t, os.RemoveAll(filepath.Join(r.dir, alarmsDir)))
		for range 2 {
			e, err := r.config.Store.BeginEdit(t.Context(), r.acquire(acme))
			require.NoError(t, err)
			connect(t, e.Path()).notes()
			_, err = e.Store(t.Context())
			require.NoError(t, err)
			e.Close()
		}
		entries, err := os.ReadDir(filepath.Join(r.dir, o.tenant.dirIn(alarmsDir)))
		require.NoError(t, err)
		require.Len(t, entries, 1)
		require.Equal(t, "1.2-at-2000000000001", entries[0].Name(), "names are part of the store's format")

		var listed Summary
		_, err = r.config.Store.List(t.Context(), Floors{}, func(s Summary) error { listed = s; return nil })
		require.NoError(t, err)
		require.Equal(t, time.UnixMilli(2e12+1).UTC(), listed.NextAlarm)

		r.forget(acme)
		r.await("the note is erased", func() bool {
			all, err := o.tenant.listNotes(t.Context())
			_, valid := all.split(catalog.Epoch{})
			return err == nil && len(valid) == 0
		})
	})
}

// The former cluster still renews the lease, and its replica has not learned of the adoption.
func TestOwnerInAFormerClusterDeletesNoNote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSerialService(t)
		resume := make(chan struct{})
		defer close(resume)
		stall := func(c *Config) { c.Store.objects.Store = stalledManifest{c.Store.objects.Store, resume} }
		former := s.replica(withAlarms, stall).start(acme).write("a")
		former.PlanStart(func(Alarms) time.Time { return time.Time{} })

		s.cluster = leasetest.NewMemory(s.clock)
		require.NoError(t, s.adopt(s.store(Location{s.dir, "notes"})))
		o := s.replica(withAlarms).start(acme)
		o.exec("CREATE TABLE leasenode_alarms AS SELECT 2e9 AS at")
		o.flush()
		_ = former.Close(t.Context())
		all, err := o.tenant.listNotes(t.Context())
		require.NoError(t, err)
		require.True(t, slices.ContainsFunc(all, func(n Note) bool { return n.epoch == o.epoch() }))
	})
}
