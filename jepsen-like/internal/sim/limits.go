package sim

import (
	"math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/raftnet"
)

// limits are the thresholds of one node. Except for tuning, zero values mean the defaults.
type limits struct {
	tuning raftnet.Tuning
	state  fsm.Limits
	events eventlog.Limits
	api    api.Limits
	watch  api.WatchOptions
}

// drawLimits returns the limits of a node under a seed. Many are far below their defaults, so that
// a short run reaches the code that handles them: snapshots, paging, trimming and full queues.
func drawLimits(seed uint64, node int) limits {
	name := nodeName(node)
	l := limits{
		tuning: drawTuning(newRandom(seed, "tuning "+name)),
		state:  drawStateLimits(newRandom(seed, "state "+name)),
		events: drawEventBounds(newRandom(seed, "events "+name)),
	}
	if isSaturatedSeed(seed) {
		l.tuning.RenewalLoad = oneOf(newRandom(seed, "load "+name), 1e-5, 3e-5)
	}

	if isSlowSeed(seed) || isLinkSeed(seed) {
		// Tiny batches and log tails cannot keep up with the load over a slow link.
		t := raftnet.DefaultTuning()
		t.MaintenanceInterval = l.tuning.MaintenanceInterval
		t.VersionDelay = l.tuning.VersionDelay
		l.tuning = t
	}

	lower(newRandom(seed, "all nodes"), &l.state.TrimEntries, 2, 20)
	random := newRandom(seed, "api "+name)
	lower(random, &l.api.PageBytes, 200, 2<<10)
	lower(random, &l.api.PageExamined, 3, 20)
	lower(random, &l.api.BackupPartBytes, 300, 2<<10)
	lower(random, &l.watch.ListRecords, 1, 5)
	lower(random, &l.watch.ListBytes, 30, 1<<10)
	lower(random, &l.watch.ListExamined, 2, 10)
	lower(random, &l.watch.BatchBytes, 1)
	return l
}

// lower sets a limit to one of the values or, as often as to each of them, leaves its default.
func lower[T any](random *rand.Rand, limit *T, values ...T) {
	*limit = oneOf(random, append(values, *limit)...)
}

func drawTuning(random *rand.Rand) raftnet.Tuning {
	t := raftnet.DefaultTuning()
	t.SnapshotInterval = oneOf(random, time.Second, 4*time.Second)
	t.MaintenanceInterval = oneOf(random, 500*time.Millisecond, 2*time.Second, 5*time.Second)
	lower(random, &t.SnapshotBytes, 24<<10, 48<<10, 96<<10, 192<<10, 384<<10)
	lower(random, &t.TrailingBytes, 1, 1<<10, 2<<10, 4<<10, 16<<10)
	lower(random, &t.LogRatio, 0, 0.01, 0.1)
	lower(random, &t.AppendEntries, 1, 2, 8)
	lower(random, &t.AppendBytes, 1, 4<<10)
	lower(random, &t.CacheEntries, 1, 8)
	lower(random, &t.CacheBytes, 4<<10)
	lower(random, &t.BatchBytes, 64, 512)
	lower(random, &t.PromotionLag, 2, 16)
	t.RetireKeys = oneOf(random, 1, 4, 256)
	lower(random, &t.RetireExamined, 2, 8)
	lower(random, &t.QueueBytes, (2+t.RetireKeys)*2*maxKeyPadding) // a page of idle keys must fit
	lower(random, &t.VersionDelay, time.Millisecond, time.Second)
	lower(random, &t.RetireInterval, 500*time.Millisecond, 2*time.Second)
	return t
}

func drawStateLimits(random *rand.Rand) fsm.Limits {
	l := fsm.DefaultLimits()
	lower(random, &l.BufferRecords, 1, 4)
	lower(random, &l.BufferBytes, 1<<10)
	lower(random, &l.MmapBytes, 32<<10)
	lower(random, &l.LoadBytes, 1<<10, 8<<10)
	lower(random, &l.HistoryExamined, 16, 100)
	lower(random, &l.ResidentBytes, 16<<10)
	lower(random, &l.DetachedKeys, 1, 3)
	return l
}

func drawEventBounds(random *rand.Rand) eventlog.Limits {
	var b eventlog.Limits
	lower(random, &b.Events, 32, 200)
	lower(random, &b.Bytes, 16<<10)
	lower(random, &b.QueueBytes, 8<<10)
	lower(random, &b.GroupEvents, 1, 3)
	lower(random, &b.GroupBytes, 300)
	lower(random, &b.TargetEvents, 1, 8)
	lower(random, &b.TargetBytes, 1<<10)
	lower(random, &b.BatchEvents, 3)
	lower(random, &b.BatchBytes, 2<<10)
	lower(random, &b.Examined, 1, 8)
	return b
}
