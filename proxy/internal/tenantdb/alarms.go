package tenantdb

import (
	"context"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// This file follows the alarms of an open database, and applies the rules of notes.go.

// Alarms is the content of a tenant's table of alarms.
type Alarms = local.Alarms

// databaseAlarms is a database's part in that.
type databaseAlarms struct {
	changed chan struct{}
	isNoted bool // by rule 1; only uploadLoop sets it

	// Database.mu guards the rest.
	plan     func(Alarms) time.Time
	wasWoken bool
	existed  bool      // the table, at any read
	isFinal  bool      // the close has read the table after the last upload
	next     time.Time // what plan has made of that
}

// watchAlarms must precede any use of the copy.
func (d *Database) watchAlarms(ctx context.Context) error {
	if !d.manager.config.Alarms { // reading the table takes a tenth of a start, and only an epoch that writes needs it
		d.copy.WatchAlarmsFromCapture()
		return nil
	}
	return d.copy.WatchAlarms(ctx)
}

// AlarmsChanged returns a channel that is signaled after an upload that may have changed the alarms.
func (d *Database) AlarmsChanged() <-chan struct{} { return d.alarms.changed }

// Alarms returns those of the last upload, or of a later commit. Without [Config].Alarms, it knows none before the first
// upload. An error is a fault of the local copy, or comes from ctx.
func (d *Database) Alarms(ctx context.Context) (Alarms, error) {
	ctx, cancel := context.WithTimeout(ctx, d.manager.config.Timeout)
	defer cancel()
	unbind := context.AfterFunc(d.usable, cancel)
	defer unbind()
	a, err := d.copy.Alarms(ctx)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.alarms.existed = d.alarms.existed || a.Exists
	return a, err
}

// PlanStart sets the function that says, at the close, when the tenant must start again. Zero means never.
func (d *Database) PlanStart(plan func(Alarms) time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.alarms.plan = plan
}

// NoteWoken records that a note has caused the start. The close then deletes that, even if there is no alarm.
func (d *Database) NoteWoken() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.alarms.wasWoken = true
}

// NextStart returns when to look at the notes of a database that has closed. ok is false if it needs no start. at is zero
// if it has not closed cleanly, so that only the notes know.
func (d *Database) NextStart() (at time.Time, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.alarms.isFinal {
		return d.alarms.next, !d.alarms.next.IsZero()
	}
	return time.Time{}, d.isStoring() && (d.alarms.existed || d.alarms.wasWoken || d.copy.AlarmsEverChanged())
}

// Stored returns the version of the last upload.
func (d *Database) Stored() Version {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.chain) == 0 {
		return Version{}
	}
	return d.chain[len(d.chain)-1].Version
}

// noteUpload is rule 1.
func (d *Database) noteUpload() error {
	m := d.manager
	if d.alarms.isNoted || !d.copy.AlarmsEverChanged() {
		return nil
	}
	if !m.config.Alarms {
		a, err := d.Alarms(d.usable)
		if err == nil && !a.Exists { // most services have no alarms, and must not pay for them
			return nil
		}
		if a.Exists && !m.hasWarnedOfAlarms.Swap(true) {
			d.log.Warn("the database has the table " + local.AlarmTable + ", but this proxy has no --alarm, so it delivers no alarm")
		}
		d.PlanStart(firstStart)
	}
	d.alarms.isNoted = true
	return d.retry(func(ctx context.Context) error { return d.tenant.putNote(ctx, d.lease, time.Time{}) })
}

// announceAlarms follows each upload.
func (d *Database) announceAlarms() {
	if d.copy.AlarmsChanged() {
		wakeup.Signal(d.alarms.changed)
	}
}

// readFinalAlarms follows the last upload, while no writer can commit.
func (d *Database) readFinalAlarms() {
	d.mu.Lock()
	plan := d.alarms.plan
	d.mu.Unlock()
	if plan == nil {
		return
	}
	if a, err := d.Alarms(context.Background()); err == nil {
		next := plan(a)
		d.mu.Lock()
		defer d.mu.Unlock()
		d.alarms.isFinal, d.alarms.next = true, next
	}
}

// settleNotes is rule 2. A database that has no alarm, and has changed none, needs no request.
func (d *Database) settleNotes() {
	d.mu.Lock()
	a := d.alarms
	d.mu.Unlock()
	if !a.isFinal || (a.next.IsZero() && !a.isNoted && !a.wasWoken) {
		return
	}
	err := d.tryAtClose(func(ctx context.Context) error { return d.tenant.settleNotes(ctx, d.lease, a.next) })
	if err != nil && d.lease.Held() {
		d.log.Warn("cannot store the time of the next alarm, so the tenant will start again soon", "error", err)
	}
}

// warnOfNotes is for a manager without [Config].Alarms. It asks the store only if the service has run with alarms.
func (m *Manager) warnOfNotes(ctx context.Context) {
	reading, cancel := context.WithTimeout(ctx, m.config.Timeout)
	defer cancel()
	waker, err := m.cluster().Get(reading, lease.GetRequest{Key: WakerKey(m.config.Store.service)})
	if err != nil || waker.Record.Epoch == 0 {
		return
	}
	_ = m.ScanNotes(reading, func(key string, _ Note) {
		if reading.Err() == nil {
			m.config.Log.Warn("the store has alarms, but this proxy has no --alarm, so it delivers none", "example", key)
		}
		cancel()
	})
}
