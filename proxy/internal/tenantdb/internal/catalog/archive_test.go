package catalog_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

const allExact = 0.9999

func (w *writer) requireBounded(t *testing.T) {
	// Compaction merges uploads once there are 32. The other 16 allow for the snapshot and merged files.
	require.LessOrEqual(t, len(w.chain), 48)
	require.LessOrEqual(t, w.archive.Bytes(), w.limits.Bytes)
	require.Less(t, len(w.Files)+len(w.Markers), 1000, "one page of a listing")
}

func TestHistoryIsExactWithTheDefaults(t *testing.T) {
	for _, test := range []struct {
		interval      time.Duration
		writesPerMove int
		baseEpoch     uint64
	}{
		{testsize.Pick(3*time.Second, 30*time.Second), 5000, lease.MaxEpoch - 100},
		{time.Minute, 30, 1<<32 - 10},
		{10 * time.Minute, 1, 1<<53 - 10},
		{7 * time.Hour, 1, 0},
		{7 * time.Hour, 100, 0},
	} {
		t.Run(fmt.Sprint(test.interval, "/", test.writesPerMove), func(t *testing.T) {
			w := newWriter(twoDays)
			w.epoch = test.baseEpoch
			for end := w.now.Add(62 * time.Hour); w.now.Before(end); {
				w.run(t, test.writesPerMove, test.interval)
				w.requireBounded(t)
			}
			require.Greater(t, w.measure(t).exact, allExact)
			require.False(t, w.dropped)
			require.Empty(t, w.Strays())

			w.now = w.now.Add(twoDays)
			w.collect()
			require.Empty(t, w.archive, "after the retention")
			require.LessOrEqual(t, catalog.Bytes(w.Files), int64(4*databaseBytes+2<<20), "the current version and the spare")
		})
	}
}

// A smaller limit stands in for a higher rate. The bound on the error is that of docs/reference/store.md.
func TestHistoryPastItsLimitIsCloseToAnyTime(t *testing.T) {
	for name, test := range map[string]struct {
		limits      catalog.Limits
		commitBytes int64
		exact       float64
	}{
		"a part fits":     {catalog.Limits{Bytes: 8 << 20}, 8 << 10, 0.1},
		"little fits":     {catalog.Limits{Bytes: 1 << 20}, 8 << 10, 0},
		"no logs":         {catalog.Limits{}, 8 << 10, 0},
		"no room":         {catalog.Limits{Bytes: 1 << 30, NoLogs: true}, 8 << 10, 0},
		"large commits":   {catalog.Limits{Bytes: 1 << 30}, 2 << 20, 0},
		"all is replaced": {catalog.Limits{Bytes: 64 << 20}, databaseBytes, 0},
	} {
		t.Run(name, func(t *testing.T) {
			random := rand.New(rand.NewPCG(1, 2))
			w := newWriter(twoDays)
			w.limits.Bytes, w.limits.NoLogs = test.limits.Bytes, test.limits.NoLogs
			writes := testsize.Pick(4000, 1500)
			for i := range writes {
				if i%1500 == 0 {
					w.move(t)
				}
				w.now = w.now.Add(time.Millisecond + time.Duration(random.Int64N(int64(144*time.Hour)/int64(writes))).Truncate(time.Millisecond))
				w.writeBytes(test.commitBytes)
				w.requireBounded(t)
			}
			p := w.measure(t)
			t.Logf("%+v, %d files, %d copies", p, len(w.Files), catalog.Bytes(w.Files)/databaseBytes)
			require.True(t, w.dropped)
			require.LessOrEqual(t, p.worst, 0.25)
			require.GreaterOrEqual(t, p.exact, test.exact)
			require.Less(t, catalog.Bytes(w.Files), int64(150*databaseBytes))
		})
	}
}

// The writes have bursts, pauses, large commits and moves. They exceed both the retention and the limit on bytes.
func TestFoldedArchiveLeadsToTheSameDecisions(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	w := newWriter(twoDays)
	w.limits.Bytes = 96 << 20
	saved := 0
	w.folding = func(plain, folded any) {
		require.Equal(t, plain, folded)
		saved = max(saved, len(w.archive)-len(w.archive.Folded()))
	}
	for range 24 {
		w.move(t)
		interval := []time.Duration{time.Second, 20 * time.Second, 2 * time.Minute}[random.IntN(3)]
		for range 100 + random.IntN(500) {
			w.now = w.now.Add(interval)
			w.writeBytes([]int64{100, 8 << 10, 60 << 10}[random.IntN(3)])
		}
		w.now = w.now.Add(time.Duration(random.IntN(200)) * time.Minute)
		w.writeBytes(int64(1 + random.IntN(databaseBytes)))
	}
	require.True(t, w.dropped)
	require.Greater(t, w.now.Sub(w.uploads[0].Time), twoDays)
	require.Greater(t, saved, 20)
}

// Each large upload ends a segment, whose base is a whole copy of the database.
func TestSmallLogsDoNotKeepManyLargeBases(t *testing.T) {
	w := newWriter(twoDays)
	w.limits.Bytes = 64 << 20
	w.move(t)
	for range 280 {
		for _, size := range []int64{databaseBytes, 8 << 10} {
			w.now = w.now.Add(5 * time.Minute)
			w.writeBytes(size)
		}
	}
	require.Less(t, catalog.Bytes(w.Files), int64(70*databaseBytes))
	require.LessOrEqual(t, w.measure(t).worst, 0.25)
}

func TestBurstDisplacesOnlyItsOwnHistory(t *testing.T) {
	w := newWriter(twoDays)
	w.limits.Bytes = 64 << 20
	w.run(t, 600, 3*time.Minute)
	calm := catalog.Period{From: w.uploads[0].Time, Until: w.now}
	w.run(t, 20_000, 10*time.Millisecond)
	require.True(t, w.dropped)
	periods := catalog.NewTimeline(w.Head(), w.withTimes(w.Uploads()), w.archive).Periods(w.Catalog)
	require.True(t, periods[0].Includes(calm.From) && periods[0].Includes(calm.Until), "%v", periods)
	require.LessOrEqual(t, w.measure(t).worst, 0.25)
}

func TestHistoryIsEmptyWithoutRetention(t *testing.T) {
	w := newWriter(twoDays)
	w.run(t, 500, time.Second)
	require.NotEmpty(t, w.archive)
	w.limits.Retention = 0
	w.run(t, 500, -time.Second)
	w.collect()
	require.Empty(t, w.archive)
	require.ElementsMatch(t, w.chain, w.Files)
}

// The version before the last write is the end of an archive that has all but expired.
func TestVersionLastsForTheRetentionAfterItWasReplaced(t *testing.T) {
	for _, moves := range []bool{false, true} {
		w := newWriter(twoDays)
		w.run(t, 33, time.Second)
		w.collect()
		replaced := w.Head()
		w.now = w.now.Add(twoDays - time.Hour)
		if moves {
			w.move(t)
		}
		for range 32 {
			w.now = w.now.Add(time.Second)
			w.write()
		}
		w.now = w.now.Add(twoDays - time.Minute)
		w.collect()
		require.True(t, w.keeps(replaced))
		require.Greater(t, w.measure(t).exact, allExact)
	}
}

// The space for bases is a multiple of the database's size. If the database shrinks from 100 MB to nothing, that limit
// must not shrink with it and discard the large version.
func TestHistorySurvivesADatabaseThatShrinks(t *testing.T) {
	w := newWriter(time.Hour)
	w.limits.Bytes = 1
	for _, size := range []int64{1, 100 << 20, 1, 1} {
		w.move(t)
		w.store(catalog.File{Version: first(w.epoch).Version, Size: size})
	}
	w.collect()
	require.False(t, w.dropped)
}

// Each epoch is an import, within a moment, and the tenant has no room for history.
func TestHistoryKeepsEightOriginsThatDoNotFit(t *testing.T) {
	w := newWriter(time.Hour)
	w.limits.Bytes = 0
	for range 12 {
		w.move(t)
		w.now = w.now.Add(time.Millisecond)
		w.store(catalog.File{Version: first(w.epoch).Version, Size: databaseBytes})
	}
	w.archiveAll()
	files := w.Files
	require.ElementsMatch(t, files[1:3], w.garbage().Files, "the first is the oldest base")
}

// A tenant sleeps between 90 visits of 1 to 59 writes, in two days.
func TestHistoryOfManyVisitsFitsAPageAndKeepsTheLatestOrigins(t *testing.T) {
	for _, bytes := range testsize.Pick([]int64{0, 1 << 20, 1 << 30}, []int64{1 << 20}) {
		random := rand.New(rand.NewPCG(1, 2))
		w := newWriter(twoDays)
		w.limits.Bytes = bytes
		var origins []catalog.Version
		for visit := range 90 {
			if visit > 0 {
				origins = append(origins, w.Head())
			}
			w.now = w.now.Add(time.Duration(random.IntN(3600)) * time.Second)
			w.run(t, 1+random.IntN(59), 10*time.Millisecond)
			w.requireBounded(t)
			require.True(t, w.keeps(origins[max(0, len(origins)-8):]...), "after visit %d", visit)
		}
	}
}

// A rolling deployment moves the old release twice. The new one then keeps crashing, and is later replaced. There are
// no logs to fall back on.
func TestHistoryKeepsTheVersionBeforeACrashLoop(t *testing.T) {
	for name, test := range map[string]struct {
		commitBytes  int64
		crashAfter   time.Duration
		failedStarts uint64 // before each long run
	}{
		"quick crashes":      {8 << 10, time.Second, 0},
		"slow crashes":       {8 << 10, 30 * time.Second, 0},
		"failed starts":      {8 << 10, 30 * time.Second, 10_000},
		"history never fits": {databaseBytes, time.Second, 0},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWriter(twoDays)
			w.limits.Bytes, w.limits.KeepsLongestRuns = 0, true
			for range 4 {
				w.epoch += test.failedStarts
				w.run(t, 100, 5*time.Minute)
				w.run(t, 40, 500*time.Millisecond)
				w.run(t, 40, 50*time.Millisecond)
			}
			before, deployedAt := w.Head(), w.now
			for range testsize.Pick(500, 100) {
				w.move(t)
				w.now = w.now.Add(test.crashAfter)
				w.store(w.next(test.commitBytes))
				w.write()
				w.collect()
			}
			for w.now.Sub(deployedAt) < twoDays {
				require.True(t, w.keeps(before), "after %v", w.now.Sub(deployedAt))
				w.run(t, 40, 7*time.Minute)
			}
			w.run(t, 40, time.Hour)
			w.collect()
			require.False(t, w.keeps(before), "after the retention")
		})
	}
}

// The second of three owners has a wrong clock. The third one's history must not suffer, and no log may stay forever.
func TestHistoryOutlastsAWrongClock(t *testing.T) {
	for _, skew := range []time.Duration{-1000 * time.Hour, -time.Hour, time.Hour, 1000 * time.Hour} {
		w := newWriter(twoDays)
		w.run(t, 200, time.Minute)
		w.now = w.now.Add(skew)
		w.run(t, 200, time.Second)
		w.now = w.now.Add(-skew)
		w.run(t, 200, time.Second)
		w.collect()

		timeline := catalog.NewTimeline(w.Head(), w.withTimes(w.Uploads()), w.archive)
		timeline.Add(w.uploads[400:])
		candidates, ambiguous := timeline.At(w.uploads[500].Time)
		require.Equal(t, w.uploads[500].Version, candidates[0].Version, skew)
		require.Equal(t, skew > 0, ambiguous, skew)

		w.now = w.now.Add(twoDays + time.Hour)
		w.collect()
		logs := slices.DeleteFunc(w.archive, func(e catalog.Entry) bool { return e.Kind != catalog.Log })
		require.Empty(t, logs, skew)
	}
}

// Another release has deleted the first base, and some uploads.
func TestUploadsShowWhatIsMissing(t *testing.T) {
	a := first(1)
	b, imported := after(a, 1), first(3)
	c := after(b, 2)
	d := after(c, 2)
	for name, test := range map[string]struct {
		catalog  catalog.Catalog
		previous catalog.Version
	}{
		"next":            {catalog.Catalog{Files: []catalog.File{a, b}}, a.Version},
		"merged":          {catalog.Catalog{Files: []catalog.File{a, b, merge(a, b)}}, a.Version},
		"moved":           {catalog.Catalog{Files: []catalog.File{a, b, c}}, b.Version},
		"absorbed":        {catalog.Catalog{Files: []catalog.File{a, b, merge(b, c)}, Markers: []catalog.Marker{marker(2, b)}}, b.Version},
		"absorbed, gone":  {catalog.Catalog{Files: []catalog.File{a, merge(b, c)}, Markers: []catalog.Marker{marker(2, b)}}, catalog.Version{}},
		"merged, gone":    {catalog.Catalog{Files: []catalog.File{a, b, d, merge(c, d)}}, catalog.Version{}},
		"imported":        {catalog.Catalog{Files: []catalog.File{a, imported}, Markers: []catalog.Marker{marker(3, a)}}, a.Version},
		"imported, later": {catalog.Catalog{Files: []catalog.File{a, imported}, Markers: []catalog.Marker{marker(3, b)}}, catalog.Version{}},
	} {
		uploads := test.catalog.Uploads()
		require.Equal(t, test.previous, uploads[len(uploads)-1].Previous, name)
	}
}

// Its PUT seemed to fail, and the next attempt continued the segment instead. So the base has lost its files.
func TestLateBaseDoesNotSplitASegment(t *testing.T) {
	w := newWriter(twoDays)
	w.run(t, 600, 30*time.Second)
	log := slices.DeleteFunc(slices.Clone(w.archive), func(e catalog.Entry) bool { return e.Kind != catalog.Log })[1]
	require.False(t, w.keeps(log.From))
	w.archive = w.archive.With(catalog.Entry{Kind: catalog.Base, Version: log.From, Began: log.Began, Ended: log.Began.Add(30 * time.Second)})
	w.now = log.Began.Add(twoDays + 2*time.Minute)
	w.collect()
	require.Greater(t, w.measure(t).exact, allExact)
	require.False(t, w.dropped)
}

// An earlier owner has given up the logs that this one continues.
func TestLateDeletionOfLogsCostsOnlyTheirSegment(t *testing.T) {
	w := newWriter(8 * time.Hour)
	w.run(t, 300, 3*time.Second)
	deleted := w.archive[1:]
	w.run(t, 1500, 3*time.Second)
	w.collect()
	w.archive = w.archive.Without(deleted)
	orphan := w.archive[slices.IndexFunc(w.archive, func(e catalog.Entry) bool { return e.Kind == catalog.Log })]
	periods := catalog.NewTimeline(w.Head(), w.withTimes(w.Uploads()), w.archive).Periods(w.Catalog)
	isExact := func(at time.Time) bool {
		return slices.ContainsFunc(periods, func(p catalog.Period) bool { return p.Includes(at) })
	}
	require.False(t, isExact(w.uploads[5].Time))
	require.True(t, isExact(w.uploads[0].Time.Add(time.Hour)))

	w.now = w.uploads[0].Time.Add(9*time.Hour + time.Minute)
	w.collect()
	require.NotContains(t, w.archive, orphan)
	require.Greater(t, w.measure(t).exact, allExact)
}

func TestLogThatFollowsALostEntryBeginsASegment(t *testing.T) {
	for _, lost := range [][]catalog.Kind{nil, {catalog.Base}, {catalog.Log}, {catalog.Summary}, {catalog.Log, catalog.Summary}} {
		w := newWriter(twoDays)
		w.run(t, 400, time.Second)
		for _, kind := range lost {
			i := slices.IndexFunc(w.archive, func(e catalog.Entry) bool { return e.Kind == kind })
			w.archive = slices.Delete(w.archive, i, i+1)
		}
		end := w.archive.End()
		for range 200 {
			w.now = w.now.Add(time.Second)
			w.write()
		}
		isNewBase := func(e catalog.Entry) bool { return e.Kind == catalog.Base && e.Version == end }
		isBroken := len(lost) == 2 || slices.Contains(lost, catalog.Base)
		require.Equal(t, isBroken, slices.ContainsFunc(w.archive, isNewBase), lost)
		require.True(t, w.keeps(w.uploads[0].Version), lost)
	}
}

func TestShortcutDoesNotPassForTheOriginOfAnImport(t *testing.T) {
	a := first(1)
	imported := first(3)
	c := catalog.Catalog{Files: []catalog.File{a, imported}, Markers: []catalog.Marker{marker(2, a), marker(3, after(a, 2))}}
	for i := range uint64(520) {
		c.Markers = append(c.Markers, marker(4+i, imported))
	}
	c.Markers = append(c.Markers, c.Shortcuts()...)
	require.Zero(t, c.Uploads()[1].Previous)
}
