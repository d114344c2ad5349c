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

const (
	// Reading the table takes a tenth of a start. A manager without alarms only wants to warn about it, and a service's
	// tenants have the same schema, so it reads those of the first alarmSamples starts, and then one per alarmSampleInterval.
	alarmSamples        = 8
	alarmSampleInterval = time.Minute
)

// databaseAlarms is a database's part in that.
type databaseAlarms struct {
	isWatched bool
	changed   chan struct{}
	isNoted   bool // by rule 1; only uploadLoop sets it

	// Database.mu guards the rest.
	plan     func(Alarms) time.Time
	wasWoken bool
	existed  bool      // the table, at any read
	isFinal  bool      // the close has read the table after the last upload
	next     time.Time // what plan has made of that
}

// watchAlarms must precede any use of the copy.
func (d *Database) watchAlarms(ctx context.Context) error {
	m := d.manager
	if !m.config.Alarms && (m.hasWarnedOfAlarms.Load() || !m.alarmSampling.Allow()) {
		return nil
	}
	d.alarms.isWatched = true
	return d.copy.WatchAlarms(ctx)
}

// AlarmsChanged returns a channel that is signaled after an upload that may have changed the alarms.
func (d *Database) AlarmsChanged() <-chan struct{} { return d.alarms.changed }

// Alarms returns those of the last upload, or of a later commit. It needs [Config].Alarms. An error is a fault of the
// local copy, or comes from ctx.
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

// noteUpload is rule 1.
func (d *Database) noteUpload() error {
	if !d.manager.config.Alarms || d.alarms.isNoted || !d.copy.AlarmsEverChanged() {
		return nil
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

// warnOfAlarms is for a manager without [Config].Alarms.
func (d *Database) warnOfAlarms() {
	m := d.manager
	if m.config.Alarms || !d.alarms.isWatched || m.hasWarnedOfAlarms.Load() {
		return
	}
	if a, _ := d.Alarms(d.usable); a.Exists && !m.hasWarnedOfAlarms.Swap(true) {
		d.log.Warn("the database has the table " + local.AlarmTable + ", but this proxy has no --alarm, so it delivers no alarm, " +
			"and one that is set here does not wake its tenant")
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
