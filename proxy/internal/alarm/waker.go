package alarm

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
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

// ErrNothingToWake means that a note has started a tenant that has no database.
var ErrNothingToWake = errors.New("the tenant of an alarm has no database")

func (a *Service) remind(r Reminder) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.queue.Remind(r, a.wall())
	wakeup.Signal(a.reminded)
}

// NoteFree must be told of each tenant whose lease has ended.
func (a *Service) NoteFree(r lease.Record) {
	if isCommand := r.Attributes[ondemand.AddressAttribute] == ""; isCommand && a.isWaker.Load() {
		a.remind(Reminder{Key: r.Key, At: a.wall()}) // it may have stored a note
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.queue.Released(r.Key, a.wall())
	wakeup.Signal(a.reminded)
}

// startLoop checks the tenants of the queue at their times, until ctx ends.
func (a *Service) startLoop(ctx context.Context) {
	var checks sync.WaitGroup
	defer checks.Wait()
	for ctx.Err() == nil {
		select {
		case a.checks <- struct{}{}:
		case <-ctx.Done():
			return
		}
		replica := a.config.Fit()
		if replica == nil {
			<-a.checks
			wakeup.Sleep(ctx, wakerTick)
			continue
		}
		a.mu.Lock()
		key, retryAt := a.queue.Begin(a.wall())
		a.mu.Unlock()
		if key == "" {
			<-a.checks
			a.sleepUntil(ctx, retryAt, a.reminded)
			continue
		}
		checks.Go(func() { a.check(ctx, replica, key) })
	}
}

// check starts a tenant if it is due and has no owner. It releases one of a.checks.
func (a *Service) check(ctx context.Context, replica Replica, key string) {
	outcome, isDue, err := a.examine(ctx, replica, key)
	var end func()
	if isDue {
		a.starting <- struct{}{}
		end = a.config.Pace.Begin(ctx)
		<-a.starting
	}
	<-a.checks
	if end != nil {
		outcome, err = a.start(ctx, replica, key)
		end()
	}
	if err != nil && ctx.Err() == nil {
		a.config.Log.Warn("cannot start a tenant for its alarm yet", "key", key, "error", err)
		outcome = Outcome{Failed: true}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.queue.End(key, outcome, a.wall())
	wakeup.Signal(a.reminded)
}

// examine asks the cluster whether a tenant is free, and then the store whether it is due.
func (a *Service) examine(ctx context.Context, replica Replica, key string) (o Outcome, isDue bool, err error) {
	if wait := a.config.Suspended(key); wait > 0 { // its start may be what has crashed
		return Outcome{Later: a.wall().Add(wait)}, false, nil
	}
	reading, cancel := context.WithTimeout(ctx, a.config.ClusterTimeout)
	defer cancel()
	current, err := a.config.Cluster.Get(reading, lease.GetRequest{Key: key})
	if err != nil {
		return o, false, err
	}
	if current.Remaining > 0 {
		isOwner := func(p ondemand.Peer) bool { return p.Owner == current.Record.Owner }
		if current.Record.Owner == replica.Owner() || slices.ContainsFunc(replica.Peers(), isOwner) {
			return Outcome{Owned: true}, false, nil
		}
		return Outcome{Later: a.wall().Add(min(current.Remaining, time.Second))}, false, nil
	}
	current.Record.Key = key // a key without a record has none
	note, found, err := a.store.FirstNote(ctx, current.Record)
	if found && note.At.After(a.wall()) {
		return Outcome{Later: note.At, NotDue: true}, false, err
	}
	return o, found && err == nil, err
}

// start starts a tenant on this replica, because a peer would not know why. Its caller then delivers the alarm. The key
// is not approved, so it displaces no tenant that has had a request, and stops after a few seconds.
func (a *Service) start(ctx context.Context, replica Replica, key string) (Outcome, error) {
	ctx, cancel := context.WithTimeout(ctx, a.config.StartTimeout)
	defer cancel()
	a.waking.Store(key, ctx)
	database, err := replica.Claim(ctx, key)
	if ctx.Err() == nil { // otherwise the start may still begin
		a.waking.Delete(key)
	}
	switch {
	case errors.Is(err, ErrNothingToWake):
		return Outcome{}, nil
	case err != nil:
		a.wasFull.CompareAndSwap(false, lease.CodeOf(err) == lease.CodeExhausted)
		return Outcome{}, err
	case database == nil:
		return Outcome{Later: a.wall().Add(wakerTick)}, nil
	}
	database.NoteWoken()
	return Outcome{}, nil
}

// admitWoken follows the opening of a database. It fails if a note has started a tenant that has none, as after an
// erasure. The start callback would create it again.
func (a *Service) admitWoken(ctx context.Context, t *Tenant) error {
	claim, isWoken := a.waking.Load(t.key)
	if !isWoken {
		return nil
	}
	if claim.(context.Context).Err() != nil { // until then, it can cause another start
		a.waking.CompareAndDelete(t.key, claim)
	}
	t.wokenAt = a.wall()
	t.database.NoteWoken()
	if !t.database.IsNew() {
		return nil
	}
	if err := t.database.Accept(ctx); err != nil { // so that closing it deletes the note
		return err
	}
	return ErrNothingToWake
}

// wakerLoop is the waker whenever no other replica is, until ctx ends.
func (a *Service) wakerLoop(ctx context.Context, h *holder.Holder) {
	for wakeup.Sleep(ctx, wakerTick) {
		if a.config.Fit() == nil {
			continue
		}
		l, err := h.Await(ctx, tenantdb.WakerKey(a.config.Service))
		if err != nil { // as under a quota, which must not stop the alarms
			term, cancel := context.WithTimeout(ctx, ScanInterval-wakerTick)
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

// scanLoop reads the notes at once, every [ScanInterval], and whenever a peer may have stopped following its own.
// It returns when ctx ends, or another replica should take over.
func (a *Service) scanLoop(ctx context.Context) {
	a.isWaker.Store(true)
	defer a.isWaker.Store(false)
	var known []ondemand.Peer
	began := a.now()
	scannedAt, earliest, isNeeded := began, began, true
	for replica := a.config.Fit(); replica != nil && ctx.Err() == nil; replica = a.config.Fit() {
		if a.wasFull.Swap(false) && a.now()-began > minWakerTerm {
			return
		}
		peers := replica.Peers()
		isGoneOrChanged := func(p ondemand.Peer) bool { return !slices.Contains(peers, p) }
		isNeeded = isNeeded || slices.ContainsFunc(known, isGoneOrChanged) || a.now()-scannedAt >= ScanInterval
		known = peers
		if isNeeded && a.now() >= earliest {
			scannedAt = a.now()
			err := a.scan(ctx)
			isNeeded = err != nil
			if isNeeded && ctx.Err() == nil {
				a.config.Log.Warn("cannot read the times of the alarms from the store", "error", err)
			}
			earliest = a.now() + min(max(minScanInterval, scanPause*(a.now()-scannedAt)), minWakerTerm)
		}
		wakeup.Sleep(ctx, wakerTick)
	}
}

func (a *Service) scan(ctx context.Context) error {
	var repairErr error
	if !a.hasAllNotes {
		repairErr = a.store.RepairNotes(ctx)
		a.hasAllNotes = repairErr == nil
	}
	var unknownAt time.Time
	err := a.store.ScanNotes(ctx, func(key string, first tenantdb.Note) {
		now, at := a.wall(), first.At
		if at.IsZero() {
			unknownAt = slices.MaxFunc([]time.Time{now, unknownAt.Add(unknownSpacing)}, time.Time.Compare)
			at = unknownAt
		}
		if at.Sub(now) < Horizon {
			a.remind(Reminder{Key: key, At: at})
		}
	})
	return cmp.Or(err, repairErr)
}
