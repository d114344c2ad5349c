package check_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// backedUp adds a backup requested at the given time.
func backedUp(requested time.Duration, saved history.Watched, records ...history.Watched) historyEdit {
	return func(r *history.Run) {
		saved.Mark = history.WatchSaved
		for i, w := range append([]history.Watched{{Mark: history.WatchBegan}, saved}, records...) {
			w.Watcher = "backup-1"
			w.Seq = i + 1
			w.When = requested
			if w.Mark == "" {
				w.Mark = history.WatchListed
			}
			r.Watched = append(r.Watched, w)
		}
	}
}

// A backup equals the state at its index, and includes everything observed before the request.
//
// In adminRun, "c" acquires the key at log index 15, and forgets at index 16, which is applied at 1455 ms and
// acknowledged at 1460. The key is retired at index 18.
func TestBackups(t *testing.T) {
	forgotten := history.Watched{Key: "k", Owner: "c", Epoch: 3, LeaseUntil: at(2405 * ms), Floor: 3}
	before := forgotten
	before.Floor = 0
	after16 := history.Watched{Index: 16, At: at(1455 * ms)}
	after15 := history.Watched{Index: 15, At: at(1405 * ms)}
	for name, c := range map[string]struct {
		edit historyEdit
		text string // empty if it passes
	}{
		"valid": {backedUp(1470*ms, after16, forgotten), ""},
		"requested before the change was observed": {backedUp(1454*ms, after15, before), ""},
		"of a retired key": {
			backedUp(1800*ms, history.Watched{Index: 18, At: at(1705 * ms)}),
			"",
		},
		"behind what was acknowledged": {backedUp(1470*ms, after15, before), "lacks a change acknowledged"},
		"behind a watch event": {
			all(onlyWatched, backedUp(1470*ms, after15, before)),
			"before it was requested",
		},
		"without a key":    {backedUp(1470*ms, after16), `lacks "k" at index 16`},
		"of another state": {backedUp(1470*ms, after16, before), `has "k" at index 16`},
		"with a retired key": {
			backedUp(1800*ms, history.Watched{Index: 18, At: at(1705 * ms)}, forgotten),
			`has "k" at index 18`,
		},
	} {
		run := adminRun()
		c.edit(&run)
		found := check.Run(run, check.Options{}).Check("watch")
		hasViolation := slices.ContainsFunc(found.Violations, func(v check.Violation) bool {
			return strings.Contains(v.Text, c.text)
		})
		if (c.text == "" && found.Status != check.Pass) || (c.text != "" && !hasViolation) {
			t.Errorf("%s: watch check = %+v, want violation %q", name, found, c.text)
		}
	}
}
