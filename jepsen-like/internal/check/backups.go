package check

import (
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/model"
)

// checkBackups finds backups that lack a change that was observed before they were requested.
//
// A backup is recorded as if it were a watcher. Its WatchBegan entry has the time of the request, and its
// WatchSaved entry has the log index and cluster time of the saved state. Its records are checked elsewhere,
// like any listing.
func checkBackups(run history.Run, result *checkResult) {
	requested := map[string]time.Duration{}
	for _, backup := range run.Watched {
		if backup.Mark == history.WatchBegan {
			requested[backup.Watcher] = backup.When
		}
		if backup.Mark != history.WatchSaved {
			continue
		}
		requestedAt := requested[backup.Watcher]
		for _, op := range run.Ops {
			if isAckedChange(op) && op.Return < requestedAt && op.Now.Millis() > backup.At.Millis() {
				text := backup.Watcher + " lacks a change acknowledged before it was requested: " + model.Describe(op)
				result.violation(opViolation(text, op))
				break // later changes are missing too
			}
		}
		for _, w := range run.Watched {
			if w.Mark == history.WatchEvent && w.When < requestedAt && w.Index > backup.Index {
				result.violation(watchViolation(w, "%s is at index %d, but %s received %s before it was requested",
					backup.Watcher, backup.Index, w.Watcher, eventText(w)))
				break
			}
		}
	}
}
