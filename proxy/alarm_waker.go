package proxy

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/alarm"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// A replica remembers the next alarm of each tenant that it closes. In case it is gone by then, the store has a note of
// that time too. One replica, the "waker", reads all notes. Several would only send more requests.

const (
	// wakerTick is how often the waker looks at its peers.
	wakerTick = 250 * time.Millisecond
	// minScanInterval and scanPause limit the scans that changes among the peers cause. The latter multiplies the duration
	// of the last.
	minScanInterval = time.Second
	scanPause       = 10
	// minWakerTerm keeps replicas that are all full from passing the role around, with a scan for each turn.
	minWakerTerm = 30 * time.Second
	// unknownSpacing separates the checks for notes without a time. Most are those of open tenants, and must not delay an
	// alarm that becomes due meanwhile.
	unknownSpacing = time.Millisecond
)

// errNothingToWake lets a request that has joined such a start try again.
var errNothingToWake = tenantError{fmt.Errorf("%w: the tenant of an alarm has no database", errInterrupted)}

func (a *alarms) remind(r alarm.Reminder) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.queue.Remind(r, a.wall())
	wakeup.Signal(a.reminded)
}

// noteFree is told of each tenant whose lease has ended.
func (a *alarms) noteFree(r lease.Record) {
	if isCommand := r.Attributes[ondemand.AddressAttribute] == ""; isCommand && a.isWaker.Load() {
		a.remind(alarm.Reminder{Key: r.Key, At: a.wall()}) // it may have stored a note
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.queue.Released(r.Key, a.wall())
	wakeup.Signal(a.reminded)
}

// fitInstance returns the current instance if that takes keys, or nil.
func (a *alarms) fitInstance() *instance {
	inst := a.current.Load()
	if inst == nil || inst.ended() || !a.health.current.Load().TakesKeys {
		return nil
	}
	return inst
}

// startLoop checks the tenants of the queue at their times, until ctx ends.
func (a *alarms) startLoop(ctx context.Context) {
	var checks sync.WaitGroup
	defer checks.Wait()
	for ctx.Err() == nil {
		select {
		case a.startSlots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		inst := a.fitInstance()
		if inst == nil {
			a.startSlots.release()
			wakeup.Sleep(ctx, wakerTick)
			continue
		}
		a.mu.Lock()
		key, retryAt := a.queue.Begin(a.wall())
		a.mu.Unlock()
		if key == "" {
			a.startSlots.release()
			a.sleepUntil(ctx, retryAt, a.reminded)
			continue
		}
		checks.Go(func() { a.check(ctx, inst, key) })
	}
}

// check starts a tenant if it is due and has no owner. It releases one of a.startSlots.
func (a *alarms) check(ctx context.Context, inst *instance, key string) {
	outcome, isDue, err := a.examine(ctx, inst, key)
	isDue = isDue && a.spend(ctx, alarmStartCost)
	release := a.startSlots.expire()
	defer release()
	if isDue {
		outcome, err = a.start(ctx, inst, key)
	}
	if err != nil && ctx.Err() == nil {
		a.Log.Warn("cannot start a tenant for its alarm yet", "key", key, "error", err)
		outcome = alarm.Outcome{Failed: true}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.queue.End(key, outcome, a.wall())
	wakeup.Signal(a.reminded)
}

// examine asks the cluster whether a tenant is free, and then the store whether it is due.
func (a *alarms) examine(ctx context.Context, inst *instance, key string) (o alarm.Outcome, isDue bool, err error) {
	reading, cancel := context.WithTimeout(ctx, a.clusterTimeout())
	defer cancel()
	current, err := a.cluster.Get(reading, lease.GetRequest{Key: key})
	if err != nil {
		return o, false, err
	}
	if current.Remaining > 0 {
		isOwner := func(p ondemand.Peer) bool { return p.Owner == current.Record.Owner }
		if current.Record.Owner == inst.replica.Holder().Owner() || slices.ContainsFunc(inst.replica.Membership().Peers, isOwner) {
			return alarm.Outcome{Owned: true}, false, nil
		}
		return alarm.Outcome{Later: a.wall().Add(min(current.Remaining, time.Second))}, false, nil
	}
	current.Record.Key = key // a key without a record has none
	note, found, err := a.databases.FirstNote(ctx, current.Record)
	if found && note.At.After(a.wall()) {
		return alarm.Outcome{Later: note.At, NotDue: true}, false, err
	}
	return o, found && err == nil, err
}

// start starts a tenant on this replica, because a peer would not know why. Its caller then delivers the alarm. The key
// is not approved, so it displaces no tenant that has had a request, and stops after a few seconds.
func (a *alarms) start(ctx context.Context, inst *instance, key string) (alarm.Outcome, error) {
	ctx, cancel := context.WithTimeout(ctx, a.routeTimeout())
	defer cancel()
	a.waking.Store(key, ctx)
	route, err := inst.replica.Claim(ctx, key)
	if ctx.Err() == nil { // otherwise the start may still begin
		a.waking.Delete(key)
	}
	switch {
	case errors.Is(err, errNothingToWake):
		return alarm.Outcome{}, nil
	case err != nil:
		a.wasFull.CompareAndSwap(false, lease.CodeOf(err) == lease.CodeExhausted)
		return alarm.Outcome{}, err
	case route.Lease == nil: // the route may be from the cache
		inst.replica.Invalidate(route)
		return alarm.Outcome{Later: a.wall().Add(wakerTick)}, nil
	}
	defer route.Done()
	route.State.database.NoteWoken()
	return alarm.Outcome{}, nil
}

// admitWoken follows the opening of a database. It fails if a note has started a tenant that has none, as after an
// erasure. The start callback would create it again.
func (a *alarms) admitWoken(ctx context.Context, key string, t *tenant) error {
	claim, isWoken := a.waking.Load(key)
	if !isWoken {
		return nil
	}
	if claim.(context.Context).Err() != nil { // until then, it can cause another start
		a.waking.CompareAndDelete(key, claim)
	}
	t.alarms.wokenAt = a.wall()
	t.alarms.isPaid.Store(true)
	t.database.NoteWoken()
	if !t.database.IsNew() {
		return nil
	}
	if err := t.database.Accept(ctx); err != nil { // so that closing it deletes the note
		return fmt.Errorf("%w: %w", errNoDatabase, err)
	}
	return errNothingToWake
}

// wakerLoop is the waker whenever no other replica is, until ctx ends.
func (a *alarms) wakerLoop(ctx context.Context) {
	config := a.Holder()
	config.Logger, config.Clock = slog.New(slog.DiscardHandler), a.system.leaseClock
	h, err := holder.New(a.cluster, config)
	if err != nil {
		a.stopServing(err)
		return
	}
	defer h.Close()
	for wakeup.Sleep(ctx, wakerTick) {
		if a.fitInstance() == nil {
			continue
		}
		l, err := h.Await(ctx, tenantdb.WakerKey(a.Service))
		if err != nil { // as under a quota, which must not stop the alarms
			term, cancel := context.WithTimeout(ctx, alarm.ScanInterval-wakerTick)
			a.scanLoop(term)
			cancel()
			continue
		}
		term, cancel := context.WithCancel(l.Context())
		unbind := context.AfterFunc(ctx, cancel)
		a.scanLoop(term)
		unbind()
		cancel()
		releasing, cancel := context.WithTimeout(context.Background(), time.Second)
		_ = l.Release(releasing) // or it expires
		cancel()
	}
}

// scanLoop reads the notes at once, every [alarm.ScanInterval], and whenever a peer may have stopped following its own.
// It returns when ctx ends, or another replica should take over.
func (a *alarms) scanLoop(ctx context.Context) {
	a.isWaker.Store(true)
	defer a.isWaker.Store(false)
	var known []ondemand.Peer
	began := a.now()
	scannedAt, earliest, isNeeded := began, began, true
	for inst := a.fitInstance(); inst != nil && ctx.Err() == nil; inst = a.fitInstance() {
		if a.wasFull.Swap(false) && a.now()-began > minWakerTerm {
			return
		}
		peers := inst.replica.Membership().Peers
		isGoneOrChanged := func(p ondemand.Peer) bool { return !slices.Contains(peers, p) }
		isNeeded = isNeeded || slices.ContainsFunc(known, isGoneOrChanged) || a.now()-scannedAt >= alarm.ScanInterval
		known = peers
		if isNeeded && a.now() >= earliest {
			scannedAt = a.now()
			err := a.scan(ctx)
			isNeeded = err != nil
			if isNeeded && ctx.Err() == nil {
				a.Log.Warn("cannot read the times of the alarms from the store", "error", err)
			}
			earliest = a.now() + min(max(minScanInterval, scanPause*(a.now()-scannedAt)), minWakerTerm)
		}
		wakeup.Sleep(ctx, wakerTick)
	}
}

func (a *alarms) scan(ctx context.Context) error {
	var unknownAt time.Time
	return a.databases.ScanNotes(ctx, func(key string, first tenantdb.Note) {
		now, at := a.wall(), first.At
		if at.IsZero() {
			unknownAt = slices.MaxFunc([]time.Time{now, unknownAt.Add(unknownSpacing)}, time.Time.Compare)
			at = unknownAt
		}
		if at.Sub(now) < alarm.Horizon {
			a.remind(alarm.Reminder{Key: key, At: at})
		}
	})
}
