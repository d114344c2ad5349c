package check

import (
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
)

// saved looks for backups that lack what was known before somebody asked for them. What is in them is
// held against what watchers were told, like a listing.
func saved(run history.Run, f *checkResult) {
	asked := map[string]time.Duration{}
	for _, backup := range run.Watched {
		if backup.Mark == history.WatchBegan {
			asked[backup.Watcher] = backup.When
		}
		if backup.Mark != history.WatchSaved {
			continue
		}
		before := asked[backup.Watcher]
		for _, op := range run.Ops {
			if changed(op) && op.Return < before && op.Now.Millis() > backup.At.Millis() {
				f.violation(by(backup.Watcher+" lacks what was acknowledged before it was asked for: "+model.Describe(op), op))
				break // what comes after it is missing, too
			}
		}
		for _, w := range run.Watched {
			if w.Mark == history.WatchTold && w.When < before && w.Index > backup.Index {
				f.violation(heard(w, "%s is of index %d, and %s was told %s before it was asked for", backup.Watcher, backup.Index, w.Watcher, toldText(w)))
				break
			}
		}
	}
}
