package check

import (
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
)

// saved finds backups that lack a change observed before they were requested. Their contents are
// checked like a watcher's listing.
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
				f.violation(by(backup.Watcher+" lacks a change acknowledged before it was requested: "+model.Describe(op), op))
				break // later changes are missing too
			}
		}
		for _, w := range run.Watched {
			if w.Mark == history.WatchTold && w.When < before && w.Index > backup.Index {
				f.violation(heard(w, "%s is at index %d, but %s received %s before it was requested", backup.Watcher, backup.Index, w.Watcher, toldText(w)))
				break
			}
		}
	}
}
