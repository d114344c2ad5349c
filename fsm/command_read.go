package fsm

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/state/setting"
	"github.com/leasenode/leasenode/lease"
)

// This file decodes log entries. command.go describes their format. Decoding can fail in two ways:
//
//   - The entry is malformed. The functions here then call r.fail, and return no error themselves. The [reader]
//     remembers its first failure, and [decodeAny] checks for one at the end.
//   - The entry has something that a newer binary may have written, such as an unknown operation. They then
//     return an [*UnknownEntryError].

// minPairBytes is the least size of two encoded values, such as an attribute's name and value.
const minPairBytes = 2

// entry is a decoded log entry. Its kind determines which of the other fields are set.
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
	// Decode the entry only to check it. The slice of mutations is kept for the next call, and cleared so that
	// it does not keep the entry's strings alive.
	f.prepareMu.Lock()
	defer f.prepareMu.Unlock()
	e, err := decodeEntry(entry, f.maxEntryVersion, f.prepared)
	clear(e.mutations)
	f.prepared = e.mutations
	return err
}

// decodeEntry is the inverse of the functions that encode entries. It returns an
// [*UnknownEntryError] or a [*CorruptEntryError] for bytes that those could not have produced. The result shares no
// memory with data. maxVersion is the highest supported version. The mutations reuse the array of scratch, which may be
// nil.
func decodeEntry(data []byte, maxVersion uint64, scratch []lease.Mutation) (entry, error) {
	e, err := decodeAny(data, maxVersion, scratch)
	if unknown, ok := errors.AsType[*UnknownEntryError](err); ok {
		unknown.Latest = maxVersion
	}
	return e, err
}

// decodeAny does the work of [decodeEntry]. An entry is a version, a kind, and the fields of that kind.
func decodeAny(data []byte, maxVersion uint64, scratch []lease.Mutation) (entry, error) {
	r := &reader{in: string(data)}
	version := uint64(r.byte())
	if r.err == nil && (version < MinEntryVersion || version > maxVersion) {
		return entry{}, &UnknownEntryError{Field: "version", Number: version}
	}

	e := entry{kind: r.byte(), mutations: scratch[:0]}
	switch {
	case r.err != nil: // reported below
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

	if failure := r.end(); failure != nil {
		return entry{}, &CorruptEntryError{Offset: failure.offset, Problem: failure.problem}
	}
	// One of the cluster's settings is the entry version that leaders write. An entry cannot carry the settings
	// of a later version than its own, nor raise that setting beyond what this binary supports.
	if e.settingsVersion() > version {
		return entry{}, &UnknownEntryError{Field: "version", Number: e.settingsVersion()}
	}
	if raised := e.changes[setting.EntryVersionName]; raised > maxVersion {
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
	fields := (&Settings{}).Fields()
	e.changes = map[string]uint64{}
	lowestAllowed := uint64(0)
	for range r.count(minPairBytes, "setting count") {
		number := r.uvarint()
		switch {
		case r.err != nil:
			return nil
		case number >= uint64(len(fields)) || fields[number].Since > version:
			return &UnknownEntryError{Field: "setting", Number: number}
		case number < lowestAllowed:
			r.fail("settings out of order")
			return nil
		}
		e.changes[fields[number].Name] = r.uvarint()
		lowestAllowed = number + 1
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

// op reads the byte that names the operation of a mutation. Optional fields come before that byte, and begin
// with a marker. So if the first byte is a marker, op reads those fields, and then the real operation.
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
	isEvictOrRetire := m.Op >= lease.OpEvict
	if isEvictOrRetire { // these have no owner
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
	n := r.count(minPairBytes, "attribute count")
	if n == 0 {
		return nil
	}

	attributes := make(map[string]string, n)
	previous := ""
	for i := range n {
		name := r.text()
		if i > 0 && name <= previous {
			r.fail("attributes out of order")
		}
		attributes[name] = r.text()
		previous = name
	}
	return attributes
}

// settings reads the values of all settings, in their fixed order.
//
// Which settings are present depends on s.EntryVersion, which is itself one of them. It is 0 until the loop has
// read it, but the settings up to that point exist in every version.
func (r *reader) settings() Settings {
	var s Settings
	for _, f := range s.Fields() {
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

// opening reads the entry with which a leader opens its term. After the settings comes either nothing, an epoch floor
// above 0, or a floor of 0 followed by AwaitRestore, which must then be true.
func (r *reader) opening() Opening {
	o := Opening{Wall: r.wall(), Settings: r.settings()}
	if r.left() <= 0 {
		return o
	}
	o.EpochFloor = r.atMost(lease.MaxEpochFloor, "epoch floor")
	if o.EpochFloor > 0 {
		return o
	}

	if r.left() > 0 {
		o.AwaitRestore = r.bool()
	}
	if !o.AwaitRestore {
		r.fail("an epoch floor of 0 must be omitted")
	}
	return o
}
