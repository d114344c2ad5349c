package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/holder"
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

const (
	// sampleEvery is how often a holder reports its local view.
	sampleEvery = 20 * time.Millisecond
	// awaitTimeout limits each wait for the key, so that waits are sometimes restarted.
	awaitTimeout = 10 * time.Second
)

// A tenure draws a number below endings, which decides how it ends: with a release, or from these
// values on, with a shutdown or a crash. If lateWriteEvery divides the number, a late write follows.
const (
	firstShutdown  = 4
	firstCrash     = 7
	endings        = 10
	lateWriteEvery = 3
)

// Hold repeatedly acquires one key, holds it, and releases or abandons it, until ctx is done. It
// returns an error only if the resource or the store is unusable.
func Hold(ctx context.Context, o HoldOptions) error {
	random := rand.New(rand.NewPCG(o.Seed, 0x686f6c6465720000))
	for ctx.Err() == nil {
		s := &tenure{
			HoldOptions: o,
			length:      200*time.Millisecond + time.Duration(random.IntN(2800))*time.Millisecond,
			write:       20*time.Millisecond + time.Duration(random.IntN(150))*time.Millisecond,
			end:         random.IntN(endings),
			forgets:     random.IntN(3) == 0,
			late:        time.Duration(random.IntN(1500)) * time.Millisecond,
		}
		if err := s.run(ctx); err != nil {
			return err
		}
		if !sleep(ctx, time.Duration(random.IntN(400))*time.Millisecond) {
			break
		}
	}
	return nil
}

// tenure is one cycle of waiting for, holding and giving up a lease.
type tenure struct {
	HoldOptions
	length  time.Duration // to hold
	write   time.Duration // between writes
	end     int           // how it ends; see endings
	forgets bool          // it has yet to call Forget
	renews  bool          // with each write
	late    time.Duration // delay before the stale write, if any

	holder *holder.Holder
	lease  *holder.Lease
	grant  reporter.Grant
	held   bool
	sure   time.Duration // when the lease was last seen valid
}

func (s *tenure) run(ctx context.Context) error {
	h, err := holder.New(s.Store, holder.Config{Owner: s.Name, TTL: s.TTL, Clock: s.Clock})
	if err != nil {
		return err
	}
	defer h.Close()
	await, cancel := context.WithTimeout(ctx, awaitTimeout)
	defer cancel()

	l, err := h.Await(await, s.Key)
	if invalid, ok := errors.AsType[*lease.InvalidError](err); ok {
		return invalid
	}
	if err != nil {
		return nil // timed out, or the cluster is unavailable
	}

	s.holder = h
	s.lease = l
	s.grant = reporter.Grant{Key: s.Key, Epoch: l.Epoch()}
	if err := s.work(ctx); err != nil {
		return err
	}
	s.leave()
	return s.writeLate(ctx)
}

// work samples and writes for s.length, or until the lease is lost.
func (s *tenure) work(ctx context.Context) error {
	until := s.Now() + s.length
	nextWrite := s.Now()
	for {
		mayBeValid := s.sample()
		if !mayBeValid || s.Now() >= until || ctx.Err() != nil {
			return nil
		}

		if s.held && s.Now() >= nextWrite {
			nextWrite = s.Now() + s.write
			if err := s.writeNow(); err != nil {
				return err
			}
			if s.renews {
				_ = s.lease.Renew(ctx) // the next sample shows the result
			}
		}
		if s.held && s.forgets {
			s.forgets = false
			_ = s.lease.Forget(ctx) // the stored history shows the result
		}
		sleep(ctx, sampleEvery)
	}
}

// sample reports the current local view, and returns false once the lease is permanently lost. The
// view is conservative: it starts after the call to Remaining, and its end is counted from before.
func (s *tenure) sample() bool {
	before := s.Now()
	remaining := s.lease.Remaining()
	after := s.Now()
	if remaining > 0 {
		s.held = true
		s.sure = before
		if until := before + remaining; after < until {
			s.Sink.Held(s.grant, reporter.Span{From: after, Until: until})
		}
		return true
	}

	fence, _ := errors.AsType[*lease.FencedError](s.lease.Check())
	expired := fence == nil || fence.Reason == lease.ReasonExpiredLocally // nil: resumed just now
	if s.held {
		s.held = false
		at := before
		if !expired { // it may have been fenced at any time since the last sample
			at = s.sure
		}
		s.Sink.Fenced(s.grant, at)
	}
	return expired
}

// writeNow writes to the resource if the lease is valid.
func (s *tenure) writeNow() error {
	if s.lease.Check() != nil {
		return nil
	}
	return s.writeTo()
}

// writeTo writes to the resource without checking the lease, and reports the result.
func (s *tenure) writeTo() error {
	w, err := s.Resource.Write(reporter.Write{Holder: s.Name, Key: s.grant.Key, Token: s.grant.Epoch})
	if errors.Is(err, reporter.ErrBusy) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("write to the resource of %q: %w", s.grant.Key, err)
	}
	s.Sink.Wrote(w)
	return nil
}

// leave ends the tenure with a release, a shutdown, or a simulated crash.
func (s *tenure) leave() {
	at := s.Now()
	if s.end >= firstCrash {
		s.Sink.Fenced(s.grant, at)
		return
	}
	s.Sink.Released(s.grant, at)
	release, cancel := context.WithTimeout(context.Background(), s.TTL)
	defer cancel()
	if s.end >= firstShutdown {
		_ = s.holder.Shutdown(release)
		return
	}
	_ = s.lease.Release(release) // on failure, the lease expires
}

// writeLate sometimes writes after the lease has ended, as a paused process would. The resource
// must reject the write if it has seen a newer token.
func (s *tenure) writeLate(ctx context.Context) error {
	if s.end%lateWriteEvery != 0 {
		return nil
	}
	if !sleep(ctx, s.late) {
		return nil
	}
	return s.writeTo()
}
