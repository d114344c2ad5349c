package fsm

import (
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/setting"
	"github.com/leasenode/leasenode/lease"
)

// This file decodes log entries. command.go describes their format.
//
// Each entry begins with the version of that format. Decoding can fail in two ways: the entry is corrupt, or it has a
// version, kind, operation or setting that is unknown to this binary, because a newer one has written it.

// minPairBytes is the least size of two encoded values, such as an attribute's name and value.
const minPairBytes = 2

// entry is a decoded log entry. Its kind determines which of the other fields are set.
type entry struct {
	kind      byte
	opening   Opening // for kindOpening
	stamp     Stamp   // for kindBatch and kindRestore
	mutations []protocol.Mutation
	restore   RestoreStep
	settings  map[string]uint64 // for kindSettings: the new values, by name
}

// PrepareEntry readies an encoded entry for a proposal. It sets the entry's version to the cluster setting
// EntryVersion, or to [MinEntryVersion] while that is unknown. It returns an error if the entry does not decode at that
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

// decodeEntry decodes a log entry, or returns an [*UnknownEntryError] or a [*CorruptEntryError]. maxVersion is the
// highest version that this binary supports.
//
// The result shares no memory with data. To save an allocation, its mutations reuse the array of scratch, which may be
// nil.
func decodeEntry(data []byte, maxVersion uint64, scratch []protocol.Mutation) (entry, error) {
	r := &entryReader{in: string(data), maxVersion: maxVersion}
	e := r.entry(scratch)
	if failure := r.end(); failure != nil {
		return entry{}, r.errorFor(failure)
	}
	if err := r.checkVersionSetting(e); err != nil {
		return entry{}, err
	}
	return e, nil
}

// entryReader decodes one log entry. Like any [reader], it remembers its first failure, and then returns zero values.
type entryReader struct {
	reader
	maxVersion uint64 // the highest that this binary supports
	version    uint64 // of the entry
	// unknown is set if the first failure is something that a newer binary may have written.
	unknown *UnknownEntryError
}

// failUnknown is like fail, for a field whose value this binary does not support.
func (r *entryReader) failUnknown(field string, number uint64) {
	if r.err == nil {
		r.unknown = r.unknownError(field, number)
		r.fail("unknown " + field)
	}
}

func (r *entryReader) unknownError(field string, number uint64) *UnknownEntryError {
	return &UnknownEntryError{Field: field, Number: number, Latest: r.maxVersion}
}

// errorFor returns the error for the reader's first failure.
func (r *entryReader) errorFor(failure *decodeError) error {
	if r.unknown != nil {
		return r.unknown
	}
	return &CorruptEntryError{Offset: failure.offset, Problem: failure.problem}
}

// entry reads a version, a kind, and the fields of that kind.
func (r *entryReader) entry(scratch []protocol.Mutation) entry {
	r.version = uint64(r.byte())
	if r.version < MinEntryVersion {
		r.fail(fmt.Sprintf("invalid version %d", r.version))
	} else if r.version > r.maxVersion {
		r.failUnknown("version", r.version)
	}

	e := entry{kind: r.byte(), mutations: scratch[:0]}
	switch e.kind {
	case kindOpening:
		e.opening = r.opening()
	case kindBatch:
		e.stamp = r.stamp()
		e.mutations = r.mutations(scratch)
	case kindSettings:
		e.settings = r.settingChanges()
	case kindRestore:
		e.stamp = r.stamp()
		e.restore = r.restoreStep()
	default:
		r.failUnknown("kind", uint64(e.kind))
	}
	return e
}

// checkVersionSetting returns an error if e gives too high a value to the setting EntryVersion, which says what version
// leaders write.
func (r *entryReader) checkVersionSetting(e entry) error {
	switch {
	case e.kind == kindSettings:
		// This is how a cluster is upgraded: an entry of version 3 changes the setting to 4. Only a binary that
		// supports version 4 may apply it.
		return r.checkVersionAtMost(e.settings[setting.EntryVersionName], r.maxVersion)
	case e.kind == kindOpening:
		// This case and the next have a complete set of settings, which cannot be newer than the entry's own format.
		return r.checkVersionAtMost(e.opening.Settings.EntryVersion, r.version)
	case e.kind == kindRestore && e.restore.Begin != nil:
		return r.checkVersionAtMost(e.restore.Begin.Settings.EntryVersion, r.version)
	}
	return nil
}

func (r *entryReader) checkVersionAtMost(version, limit uint64) error {
	if version > limit {
		return r.unknownError("version", version)
	}
	return nil
}

// settingChanges reads pairs of a setting's number and its value, in ascending order.
func (r *entryReader) settingChanges() map[string]uint64 {
	fields := (&Settings{}).Fields()
	changes := map[string]uint64{}
	lowestAllowed := uint64(0)
	for range r.count(minPairBytes, "setting count") {
		number := r.uvarint()
		switch {
		case number >= uint64(len(fields)) || fields[number].Since > r.version:
			r.failUnknown("setting", number)
		case number < lowestAllowed:
			r.fail("settings out of order")
		}
		if r.err != nil {
			break
		}
		changes[fields[number].Name] = r.uvarint()
		lowestAllowed = number + 1
	}
	return changes
}

func (r *reader) stamp() Stamp {
	return Stamp{Reading: lease.Instant(r.atMost(maxInstant, "clock reading")), Term: r.uvarint(), Wall: r.wall()}
}

// mutations reads the mutations of a batch, reusing the array of scratch.
func (r *entryReader) mutations(scratch []protocol.Mutation) []protocol.Mutation {
	n := r.count(minMutationBytes, "mutation count")
	if r.left() > MaxEntryBytes {
		r.fail(fmt.Sprintf("%d bytes of mutations exceed the limit of %d", r.left(), MaxEntryBytes))
		return nil
	}
	mutations := slices.Grow(scratch[:0], n)[:n]
	clear(mutations)
	for i := range mutations {
		m := &mutations[i]
		r.mutationHeader(m)
		if OperationVersion(m.Op) > r.version {
			r.failUnknown("operation", uint64(m.Op))
		}
		r.mutationFields(m)
	}
	return mutations
}

// mutationHeader reads the operation of m. A mutation can have one optional part, which comes before the operation. So
// the first byte is either the operation, or a marker that says which part follows:
//
//	op
//	sessionMarker  session identity             op   a renewal that attaches its lease to a session
//	quotaMarker    prefix keys attribute-bytes  op   an acquire that is subject to a quota
//	keepMarker     delay                        op   a delayed release
func (r *reader) mutationHeader(m *protocol.Mutation) {
	tag := r.byte()
	switch tag {
	case sessionMarker:
		m.Session = lease.SessionID(r.uvarint())
		m.Identity = r.text()
		m.Op = lease.Op(r.byte())
		if m.Session == 0 || m.Op != lease.OpRenew {
			r.fail("session of 0, or on an operation other than renew")
		}
	case quotaMarker:
		m.Quota = &protocol.PrefixQuota{Prefix: r.text(), Keys: r.uvarint(), AttributeBytes: r.uvarint()}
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
	default:
		m.Op = lease.Op(tag)
	}
}

// mutationFields reads the fields that follow the operation m.Op.
func (r *reader) mutationFields(m *protocol.Mutation) {
	switch m.Op {
	case lease.OpAcquire:
		m.Key = r.text()
		m.Owner = r.text()
		m.TTL = time.Duration(r.varint())
		m.RequestID = r.text()
		m.Attributes = r.attributes()
	case lease.OpRenew:
		m.Key = r.text()
		m.Owner = r.text()
		m.Epoch = r.uvarint()
		m.TTL = time.Duration(r.varint())
	case lease.OpRelease, lease.OpForget:
		m.Key = r.text()
		m.Owner = r.text()
		m.Epoch = r.uvarint()
	case lease.OpEvict:
		m.Key = r.text()
		m.Epoch = r.uvarint()
		m.Mode = lease.Mode(r.byte())
		m.By = r.text()
	case lease.OpRetire:
		m.Key = r.text()
		m.Mode = lease.Mode(r.byte())
		m.By = r.text()
	case protocol.OpOpenSession:
		m.Owner = r.text()
		m.Identity = r.text()
		m.TTL = time.Duration(r.varint())
		m.SessionQuota = r.uvarint()
	case protocol.OpRenewSession:
		m.Owner = r.text()
		m.Identity = r.text()
		m.Session = lease.SessionID(r.uvarint())
		m.Acknowledged = r.uvarint()
	case protocol.OpDetach:
		m.Owner = r.text()
		m.Identity = r.text()
		m.Session = lease.SessionID(r.uvarint())
		m.Key = r.text()
	}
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
func (r *reader) settings() Settings {
	var s Settings
	for _, f := range s.Fields() { // each f.Value points into s
		// Skip the settings that were added after version s.EntryVersion. That field is itself a setting, so it is 0
		// until this loop has read it. The settings up to and including it exist in every version.
		if f.Since <= max(MinEntryVersion, s.EntryVersion) {
			*f.Value = r.uvarint()
		}
	}

	if err := s.Validate(); r.err == nil && err != nil {
		r.fail(err.Error())
	}
	return s
}

func (r *reader) wall() time.Time { return wallTime(r.atMost(maxWall, "wall time")) }

// opening reads the first entry of a leader's term. What follows the settings selects one of three forms:
//
//	nothing    an ordinary opening
//	n > 0      EpochFloor is n: new keys start above that epoch
//	0, true    AwaitRestore is set: the cluster waits for a backup to be restored
func (r *reader) opening() Opening {
	o := Opening{Wall: r.wall(), Settings: r.settings()}
	if r.left() <= 0 {
		return o
	}
	o.EpochFloor = r.atMost(lease.MaxEpochFloor, "epoch floor")
	if o.EpochFloor > 0 {
		return o
	}

	// A floor of 0 is written only to fill the place before AwaitRestore.
	if r.left() > 0 {
		o.AwaitRestore = r.bool()
	}
	if !o.AwaitRestore {
		r.fail("an epoch floor of 0 must be omitted")
	}
	return o
}
