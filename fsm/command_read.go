package fsm

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/state/setting"
	"github.com/leasenode/leasenode/lease"
)

// This file decodes log entries. command.go describes their format. A [reader] remembers its first error, so
// the functions here read on, and the error is checked at the end. They return an error themselves only for
// something that a newer binary may have written.

// entry is a decoded log entry. Invariant: kind is one of the kinds.
type entry struct {
	kind      byte
	opening   Opening // for kindOpening
	stamp     Stamp   // for kindBatch and kindRestore
	mutations []lease.Mutation
	restore   RestoreStep
	changes   map[string]uint64 // for kindChanges
}

// PrepareEntry sets the version of an encoded entry to the one that the cluster writes, or to
// [MinEntryVersion] while that is unknown. It returns an error if the entry does not decode at that
// version. Such an entry must not be proposed: it would stop every node, again at each restart.
func (f *FSM) PrepareEntry(entry []byte) error {
	settings, _ := f.Settings()
	SetEntryVersion(entry, max(settings.EntryVersion, MinEntryVersion))
	f.prepareMu.Lock()
	defer f.prepareMu.Unlock()
	e, err := decodeEntry(entry, f.latest, f.prepared)
	clear(e.mutations)
	f.prepared = e.mutations
	return err
}

// decodeEntry is the inverse of the functions that encode entries. It returns an
// [*UnknownEntryError] or a [*CorruptEntryError] for anything that they would not return. It
// does not alias data. latest is the highest supported version. The mutations reuse the array of
// scratch, which may be nil.
func decodeEntry(data []byte, latest uint64, scratch []lease.Mutation) (entry, error) {
	e, err := decodeAny(data, latest, scratch)
	if unknown, ok := errors.AsType[*UnknownEntryError](err); ok {
		unknown.Latest = latest
	}
	return e, err
}

// decodeAny does the work of [decodeEntry]. An entry is a version, a kind, and the fields of that kind.
func decodeAny(data []byte, latest uint64, scratch []lease.Mutation) (entry, error) {
	r := &reader{in: string(data)}
	version := uint64(r.byte())
	if r.err == nil && (version < MinEntryVersion || version > latest) {
		return entry{}, &UnknownEntryError{Field: "version", Number: version}
	}

	e := entry{kind: r.byte(), mutations: scratch[:0]}
	switch {
	case r.err != nil:
	case e.kind == kindOpening:
		e.opening = r.opening()
	case e.kind == kindBatch:
		if err := r.batch(&e, version); err != nil {
			return entry{}, err
		}
	case e.kind == kindChanges:
		if err := r.changes(&e, version); err != nil {
			return entry{}, err
		}
	case e.kind == kindRestore:
		e.stamp = r.stamp()
		e.restore = r.restoreStep()
	default:
		return entry{}, &UnknownEntryError{Field: "kind", Number: uint64(e.kind)}
	}

	if f := r.end(); f != nil {
		return entry{}, &CorruptEntryError{Offset: f.offset, Problem: f.problem}
	}
	if e.settingsVersion() > version {
		return entry{}, &UnknownEntryError{Field: "version", Number: e.settingsVersion()}
	}
	if raised := e.changes[setting.EntryVersionName]; raised > latest {
		return entry{}, &UnknownEntryError{Field: "version", Number: raised}
	}
	return e, nil
}

// settingsVersion returns the entry version of the settings in e, which determines their
// encoding, or 0 if e has none.
func (e entry) settingsVersion() uint64 {
	if e.restore.Begin != nil {
		return e.restore.Begin.Settings.EntryVersion
	}
	return e.opening.Settings.EntryVersion
}

// changes reads changes of settings: pairs of a setting's number and its value, in ascending order.
func (r *reader) changes(e *entry, version uint64) error {
	names := (&Settings{}).Fields()
	e.changes = map[string]uint64{}
	next := uint64(0)
	for range r.count(2, "setting count") {
		number := r.uvarint()
		switch {
		case r.err != nil:
			return nil
		case number >= uint64(len(names)) || names[number].Since > version:
			return &UnknownEntryError{Field: "setting", Number: number}
		case number < next:
			r.fail("settings out of order")
			return nil
		}
		e.changes[names[number].Name] = r.uvarint()
		next = number + 1
	}
	return nil
}

func (r *reader) stamp() Stamp {
	return Stamp{Reading: lease.Instant(r.atMost(maxInstant, "clock reading")), Term: r.uvarint(), Wall: r.wall()}
}

// batch reads a stamp and the mutations that follow it.
func (r *reader) batch(e *entry, version uint64) error {
	e.stamp = r.stamp()
	n := r.count(minMutationBytes, "mutation count")
	if r.left() > MaxEntryBytes {
		r.fail(fmt.Sprintf("%d bytes of mutations exceed the limit of %d", r.left(), MaxEntryBytes))
		return nil
	}
	e.mutations = slices.Grow(e.mutations, n)[:n]
	clear(e.mutations)
	for i := range e.mutations {
		if err := r.mutation(&e.mutations[i], version); err != nil {
			return err
		}
	}
	return nil
}

// op reads the operation of a mutation. A marker can come in its place, and introduces optional fields. The
// operation then follows those.
func (r *reader) op(m *lease.Mutation) {
	m.Op = lease.Op(r.byte())
	switch m.Op {
	case sessionMarker:
		m.Session = lease.SessionID(r.uvarint())
		m.Identity = r.text()
		m.Op = lease.Op(r.byte())
		if m.Session == 0 || m.Op != lease.OpRenew {
			r.fail("session of 0, or on an operation other than renew")
		}
	case quotaMarker:
		m.Quota = &lease.PrefixQuota{Prefix: r.text(), Keys: r.uvarint(), AttributeBytes: r.uvarint()}
		m.Op = lease.Op(r.byte())
		if m.Op != lease.OpAcquire {
			r.fail("quota on an operation other than acquire")
		}
	case keepMarker:
		m.Keep = time.Duration(r.varint())
		m.Op = lease.Op(r.byte())
		if m.Op != lease.OpRelease || m.Keep == 0 {
			r.fail("keep of 0, or on an operation other than release")
		}
	}
}

// mutation reads one mutation. Its operation determines which fields follow.
func (r *reader) mutation(m *lease.Mutation, version uint64) error {
	r.op(m)
	if r.err == nil && OperationVersion(m.Op) > version {
		return &UnknownEntryError{Field: "operation", Number: uint64(m.Op)}
	}

	switch m.Op {
	case lease.OpOpenSession:
		m.Owner = r.text()
		m.Identity = r.text()
		m.TTL = time.Duration(r.varint())
		m.SessionQuota = r.uvarint()
		return nil
	case lease.OpRenewSession:
		m.Owner = r.text()
		m.Identity = r.text()
		m.Session = lease.SessionID(r.uvarint())
		m.Acknowledged = r.uvarint()
		return nil
	case lease.OpDetach:
		m.Owner = r.text()
		m.Identity = r.text()
		m.Session = lease.SessionID(r.uvarint())
		m.Key = r.text()
		return nil
	}

	m.Key = r.text()
	if m.Op >= lease.OpEvict { // an evict or a retire, which has no owner
		if m.Op == lease.OpEvict {
			m.Epoch = r.uvarint()
		}
		m.Mode = lease.Mode(r.byte())
		m.By = r.text()
		return nil
	}

	m.Owner = r.text()
	if m.Op == lease.OpAcquire {
		m.TTL = time.Duration(r.varint())
		m.RequestID = r.text()
		m.Attributes = r.attributes()
		return nil
	}

	m.Epoch = r.uvarint()
	if m.Op == lease.OpRenew {
		m.TTL = time.Duration(r.varint())
	}
	return nil
}

func (r *reader) attributes() map[string]string {
	n := r.count(2, "attribute count")
	if n == 0 {
		return nil
	}

	attributes := make(map[string]string, n)
	before := ""
	for i := range n {
		name := r.text()
		if i > 0 && name <= before {
			r.fail("attributes out of order")
		}
		attributes[name] = r.text()
		before = name
	}
	return attributes
}

func (r *reader) settings() Settings {
	var s Settings
	for _, f := range s.Fields() { // the entry version comes before the settings that depend on it
		if f.Since <= max(MinEntryVersion, s.EntryVersion) {
			*f.Value = r.uvarint()
		}
	}
	if r.err == nil && s.EntryVersion < MinEntryVersion {
		r.fail(preRelease(s.EntryVersion))
	}
	if err := s.Validate(); r.err == nil && err != nil {
		r.fail(err.Error())
	}
	return s
}

func (r *reader) wall() time.Time { return wallTime(r.atMost(maxWall, "wall time")) }

// opening reads the entry with which a leader opens its term. After the settings comes either nothing, an epoch
// floor above 0, or the bytes 0 and 1 for AwaitRestore.
func (r *reader) opening() Opening {
	o := Opening{Wall: r.wall(), Settings: r.settings()}
	if r.left() > 0 {
		o.EpochFloor = r.atMost(lease.MaxEpochFloor, "epoch floor")
		if o.EpochFloor == 0 { // the bytes 0 and 1 stand for AwaitRestore
			if r.left() > 0 {
				o.AwaitRestore = r.bool()
			}
			if !o.AwaitRestore {
				r.fail("an epoch floor of 0 must be omitted")
			}
		}
	}
	return o
}
