package workload

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
	"github.com/leasenode/leasenode/lease"
)

// HoldSink receives a holder's reports; see [reporter.Reporter]. Times come from [HoldOptions.Now].
type HoldSink interface {
	// Held reports that the holder considers the lease valid during span, which may end in the
	// future.
	Held(g reporter.Grant, span reporter.Span)
	// Released and Fenced end the local view at the given time.
	Released(g reporter.Grant, at time.Duration)
	Fenced(g reporter.Grant, at time.Duration)
	// Wrote reports an accepted or rejected write.
	Wrote(w reporter.Write)
}

// HoldOptions configures [Hold] and [Elect].
type HoldOptions struct {
	Seed  uint64
	Name  string // the lease owner
	Key   string
	TTL   time.Duration
	Store lease.Store
	// Clock is passed to [holder.Config]; nil selects the default.
	Clock lease.Clock
	// Now timestamps the reports. It must advance at the rate of Clock.
	Now      func() time.Duration
	Resource Resource
	Sink     HoldSink
}

// drawEnding returns a random way to end a tenure. A row is repeated to make it more likely.
func drawEnding(random *rand.Rand) ending {
	endings := []ending{
		{by: byRelease, writesLate: true},
		{by: byRelease},
		{by: byRelease},
		{by: byRelease, writesLate: true},
		{by: byShutdown},
		{by: byShutdown},
		{by: byShutdown, writesLate: true},
		{by: byCrash},
		{by: byCrash},
		{by: byCrash, writesLate: true},
	}
	return endings[random.IntN(len(endings))]
}

// Hold repeatedly acquires one key, holds it, and releases or abandons it, until ctx is done. It
// returns an error only if the resource or the store is unusable.
func Hold(ctx context.Context, o HoldOptions) error {
	random := rand.New(rand.NewPCG(o.Seed, holdStream))
	for ctx.Err() == nil {
		t := &tenure{
			HoldOptions:    o,
			length:         200*time.Millisecond + time.Duration(random.IntN(2800))*time.Millisecond,
			writeInterval:  20*time.Millisecond + time.Duration(random.IntN(150))*time.Millisecond,
			ending:         drawEnding(random),
			willForget:     random.IntN(3) == 0,
			lateWriteDelay: time.Duration(random.IntN(1500)) * time.Millisecond,
		}
		if err := t.run(ctx); err != nil {
			return err
		}
		if !wakeup.Sleep(ctx, time.Duration(random.IntN(400))*time.Millisecond) {
			break
		}
	}
	return nil
}
