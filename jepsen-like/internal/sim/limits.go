package sim

import (
	"math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/raftnet"
)

// This file chooses the nodes' internal limits for a seed. The exact values do not matter: they only have to
// be small enough for a run of a few seconds to reach them. The type of each field documents its meaning.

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
		events: drawEventLimits(newRandom(seed, "events "+name)),
	}

	// These seeds test overload. Renewals may use so little of the leader's capacity that a few of them make
	// it reject new leases.
	if isSaturatedSeed(seed) {
		l.tuning.RenewalLoad = oneOf(newRandom(seed, "load "+name), 1e-5, 3e-5)
	}

	if kindOfSeed(seed) == slowSeed || kindOfSeed(seed) == linkSeed {
		// These seeds have slow links. With tiny batches and short logs, a follower could not keep up over
		// such a link, so use the production values, except for two intervals.
		t := raftnet.DefaultTuning()
		t.MaintenanceInterval = l.tuning.MaintenanceInterval
		t.VersionDelay = l.tuning.VersionDelay
		l.tuning = t
	}

	// TrimEntries must be the same on all nodes, so its random source does not depend on the node.
	maybeLower(newRandom(seed, "all nodes"), &l.state.TrimEntries, 2, 20)
	random := newRandom(seed, "api "+name)
	maybeLower(random, &l.api.PageBytes, 200, 2<<10)
	maybeLower(random, &l.api.PageExamined, 3, 20)
	maybeLower(random, &l.api.BackupPartBytes, 300, 2<<10)
	maybeLower(random, &l.watch.ListRecords, 1, 5)
	maybeLower(random, &l.watch.ListBytes, 30, 1<<10)
	maybeLower(random, &l.watch.ListExamined, 2, 10)
	maybeLower(random, &l.watch.BatchBytes, 1)
	return l
}

// maybeLower sets a limit to one of the values, or leaves it unchanged. All these outcomes are equally
// likely.
func maybeLower[T any](random *rand.Rand, limit *T, values ...T) {
	*limit = oneOf(random, append(values, *limit)...)
}

func drawTuning(random *rand.Rand) raftnet.Tuning {
	t := raftnet.DefaultTuning()
	t.SnapshotInterval = oneOf(random, time.Second, 4*time.Second)
	t.MaintenanceInterval = oneOf(random, 500*time.Millisecond, 2*time.Second, 5*time.Second)
	maybeLower(random, &t.SnapshotBytes, 24<<10, 48<<10, 96<<10, 192<<10, 384<<10)
	maybeLower(random, &t.TrailingBytes, 1, 1<<10, 2<<10, 4<<10, 16<<10)
	maybeLower(random, &t.LogRatio, 0, 0.01, 0.1)
	maybeLower(random, &t.AppendEntries, 1, 2, 8)
	maybeLower(random, &t.AppendBytes, 1, 4<<10)
	maybeLower(random, &t.CacheEntries, 1, 8)
	maybeLower(random, &t.CacheBytes, 4<<10)
	maybeLower(random, &t.BatchBytes, 64, 512)
	maybeLower(random, &t.PromotionLag, 2, 16)
	t.RetireKeys = oneOf(random, 1, 4, 256)
	maybeLower(random, &t.RetireExamined, 2, 8)

	// The leader proposes to delete up to RetireKeys unused keys at once, and those mutations must fit in its
	// queue. Allow twice the padding of a long key for each, and two more mutations.
	maybeLower(random, &t.QueueBytes, (2+t.RetireKeys)*2*maxKeyPadding)
	maybeLower(random, &t.VersionDelay, time.Millisecond, time.Second)
	maybeLower(random, &t.RetireInterval, 500*time.Millisecond, 2*time.Second)
	return t
}

func drawStateLimits(random *rand.Rand) fsm.Limits {
	l := fsm.DefaultLimits()
	maybeLower(random, &l.BufferRecords, 1, 4)
	maybeLower(random, &l.BufferBytes, 1<<10)
	maybeLower(random, &l.DelayedBytes, 1, 512, 4<<10) // matters only with a low BufferRecords
	maybeLower(random, &l.MmapBytes, 32<<10)
	maybeLower(random, &l.LoadBytes, 1<<10, 8<<10)
	maybeLower(random, &l.HistoryExamined, 16, 100)
	maybeLower(random, &l.ResidentBytes, 16<<10)
	maybeLower(random, &l.DetachedKeys, 1, 3)
	return l
}

func drawEventLimits(random *rand.Rand) eventlog.Limits {
	var b eventlog.Limits
	maybeLower(random, &b.Events, 32, 200)
	maybeLower(random, &b.Bytes, 16<<10)
	maybeLower(random, &b.QueueBytes, 8<<10)
	maybeLower(random, &b.GroupEvents, 1, 3)
	maybeLower(random, &b.GroupBytes, 300)
	maybeLower(random, &b.TargetEvents, 1, 8)
	maybeLower(random, &b.TargetBytes, 1<<10)
	maybeLower(random, &b.BatchEvents, 3)
	maybeLower(random, &b.BatchBytes, 2<<10)
	maybeLower(random, &b.Examined, 1, 8)
	return b
}
