package check_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// backedUp returns an edit that adds a backup to a run. A backup is recorded like a watch that only lists records.
// saved has the log index and the cluster time of the backup, and records are its content.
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

// A backup must equal the state at its log index, and include every change that was observed before it was requested.
// Each case adds a backup to adminRun, in which the key "k" has this history:
//
//	index 15  1405 ms  "c" acquires it at epoch 3.
//	index 16  1455 ms  "c" forgets it, which sets its Floor to 3. The response arrives at 1460 ms.
//	index 18  1705 ms  It is retired, which deletes its record.
func TestBackups(t *testing.T) {
	acquired := history.Watched{Key: "k", Owner: "c", Epoch: 3, LeaseUntil: at(2405 * ms)}
	forgotten := acquired
	forgotten.Floor = 3
	atIndex15 := history.Watched{Index: 15, At: at(1405 * ms)}
	atIndex16 := history.Watched{Index: 16, At: at(1455 * ms)}
	atIndex18 := history.Watched{Index: 18, At: at(1705 * ms)}
	const beforeForget, afterForget, afterRetire = 1454 * ms, 1470 * ms, 1800 * ms // times of the request

	for name, c := range map[string]struct {
		edit historyEdit
		want string // a part of the violation, or empty if the backup is valid
	}{
		"valid": {edit: backedUp(afterForget, atIndex16, forgotten)},
		"requested before the change was observed": {edit: backedUp(beforeForget, atIndex15, acquired)},
		"of a retired key":                         {edit: backedUp(afterRetire, atIndex18)},

		// The backup is outdated.
		"behind what was acknowledged": {
			edit: backedUp(afterForget, atIndex15, acquired),
			want: "lacks a change acknowledged",
		},
		"behind a watch event": {
			edit: all(onlyWatched, backedUp(afterForget, atIndex15, acquired)), // only a watcher has seen the forget
			want: "before it was requested",
		},

		// The content of the backup does not match its index.
		"without a key":      {edit: backedUp(afterForget, atIndex16), want: `lacks "k" at index 16`},
		"of another state":   {edit: backedUp(afterForget, atIndex16, acquired), want: `has "k" at index 16`},
		"with a retired key": {edit: backedUp(afterRetire, atIndex18, forgotten), want: `has "k" at index 18`},
	} {
		run := adminRun()
		c.edit(&run)
		found := runChecks(run, check.Options{}).Check("watch")
		asExpected := found.Status == check.Pass
		if c.want != "" {
			asExpected = slices.ContainsFunc(found.Violations, func(v check.Violation) bool {
				return strings.Contains(v.Text, c.want)
			})
		}
		if !asExpected {
			t.Errorf("%s: watch check = %+v, want violation %q", name, found, c.want)
		}
	}
}
