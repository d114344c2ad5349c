package eventlog

import (
	"encoding/binary"
	"maps"
	"slices"
	"strings"
	"unsafe"

	"github.com/leasenode/leasenode/lease"
)

// event is the compact form in which a ring retains an event, with the lease record that it reports.
//
// There can be hundreds of thousands of events, so they contain no pointers for the garbage collector to scan.
// Instead, the strings of all events in a [group] are concatenated in that group's text. The part of one event
// is:
//
//	key owner by ( name value )...
//
// by is the operator of an evict or a retire. The lengths of the first three are in the event. The names and
// values are the attributes, sorted by name, and each is preceded by its length as a uvarint.
type event struct {
	until   lease.Instant
	epoch   uint64
	floor   uint64 // the record's ForgottenAtEpoch
	session lease.SessionID
	// offset and length locate the event's part of the group's text.
	offset, length          uint32
	order                   uint32 // its number in its log entry
	keyLen, ownerLen, byLen uint16
	kind                    lease.EventKind
	evicted                 bool
}

// eventBytes is the size of the event struct. For all limits in bytes, an event counts as that plus its
// strings.
const eventBytes = int(unsafe.Sizeof(event{}))

// groupBuilder collects the events of a group, so that the group is allocated once, at its final size.
type groupBuilder struct {
	events []event
	text   []byte
}

// add adds an event that reports the record c.After, and returns the event's size. order is its number
// within its log entry.
func (b *groupBuilder) add(kind lease.EventKind, order uint32, c RecordChange) int {
	r := c.After
	offset := len(b.text)
	b.text = append(b.text, r.Key...)
	b.text = append(b.text, r.Owner...)
	b.text = append(b.text, c.By...)
	if len(r.Attributes) > 0 {
		for _, name := range slices.Sorted(maps.Keys(r.Attributes)) {
			b.text = appendText(b.text, name)
			b.text = appendText(b.text, r.Attributes[name])
		}
	}

	e := event{
		kind:     kind,
		evicted:  r.Evicted,
		order:    order,
		until:    r.LeaseUntil,
		epoch:    r.Epoch,
		floor:    r.ForgottenAtEpoch,
		session:  r.Session,
		offset:   uint32(offset),
		length:   uint32(len(b.text) - offset),
		keyLen:   uint16(len(r.Key)),
		ownerLen: uint16(len(r.Owner)),
		byLen:    uint16(len(c.By)),
	}
	b.events = append(b.events, e)
	return e.bytes()
}

// take empties b, and returns its events as a group of entry, or nil if there are none.
func (b *groupBuilder) take(entry AppliedEntry) *group {
	if len(b.events) == 0 {
		return nil
	}
	g := &group{
		index:  entry.Index,
		now:    entry.Now,
		wall:   entry.Wall,
		events: slices.Clone(b.events),
		text:   string(b.text),
	}
	b.events = b.events[:0]
	b.text = b.text[:0]
	return g
}

func appendText(b []byte, s string) []byte {
	b = binary.AppendUvarint(b, uint64(len(s)))
	return append(b, s...)
}

func (e *event) keyText(g *group) string { return g.text[e.offset:][:e.keyLen] }

// byText returns the actor: who evicted the owner or retired the key.
func (e *event) byText(g *group) string {
	text := g.text[e.offset:]
	start := int(e.keyLen) + int(e.ownerLen)
	return text[start:][:e.byLen]
}

func (e *event) bytes() int { return eventBytes + int(e.length) }

// record returns the record in e. Its texts are copies, so a slow watcher keeps no group alive.
func (e *event) record(g *group) lease.Record {
	text := strings.Clone(g.text[e.offset:][:e.length])
	r := lease.Record{
		Key:              text[:e.keyLen],
		Owner:            text[e.keyLen:][:e.ownerLen],
		Epoch:            e.epoch,
		LeaseUntil:       e.until,
		Session:          e.session,
		ForgottenAtEpoch: e.floor,
		Evicted:          e.evicted,
	}
	rest := text[int(e.keyLen)+int(e.ownerLen)+int(e.byLen):]
	for rest != "" {
		var name, value string
		name, rest = cutText(rest)
		value, rest = cutText(rest)
		if r.Attributes == nil {
			r.Attributes = map[string]string{}
		}
		r.Attributes[name] = value
	}
	return r
}

// cutText is the inverse of appendText. It returns the first string in s, and what follows it.
func cutText(s string) (text, rest string) {
	head := min(len(s), binary.MaxVarintLen64)
	length, prefixBytes := binary.Uvarint([]byte(s[:head]))
	return s[prefixBytes:][:length], s[prefixBytes+int(length):]
}
