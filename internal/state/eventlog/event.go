package eventlog

import (
	"encoding/binary"
	"maps"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/lease"
)

// event is a retained event. Its strings are stored in its group, so it has no pointers for the
// garbage collector to scan.
type event struct {
	until   lease.Instant
	epoch   uint64
	floor   uint64
	session lease.SessionID
	// offset and length locate the event's text: the key, the owner, the actor, and the
	// uvarint-length-prefixed attribute names and values, sorted by name.
	offset, length uint32
	order          uint32 // its number in its log entry
	key, owner, by uint16 // lengths
	kind           lease.EventKind
	evicted        bool
}

// eventBytes is the fixed size charged per event, in memory and in a batch, excluding strings.
const eventBytes = 56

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
		kind:    kind,
		evicted: r.Evicted,
		order:   order,
		until:   r.LeaseUntil,
		epoch:   r.Epoch,
		floor:   r.ForgottenAtEpoch,
		session: r.Session,
		offset:  uint32(offset),
		length:  uint32(len(b.text) - offset),
		key:     uint16(len(r.Key)),
		owner:   uint16(len(r.Owner)),
		by:      uint16(len(c.By)),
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

func (e *event) keyText(g *group) string { return g.text[e.offset:][:e.key] }

// byText returns the actor: who evicted the owner or retired the key.
func (e *event) byText(g *group) string {
	text := g.text[e.offset:]
	start := int(e.key) + int(e.owner)
	return text[start:][:e.by]
}

func (e *event) bytes() int { return eventBytes + int(e.length) }

// record returns the record in e. Its texts are copies, so a slow watcher keeps no group alive.
func (e *event) record(g *group) lease.Record {
	text := strings.Clone(g.text[e.offset:][:e.length])
	r := lease.Record{
		Key:              text[:e.key],
		Owner:            text[e.key:][:e.owner],
		Epoch:            e.epoch,
		LeaseUntil:       e.until,
		Session:          e.session,
		ForgottenAtEpoch: e.floor,
		Evicted:          e.evicted,
	}
	rest := text[int(e.key)+int(e.owner)+int(e.by):]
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

func cutText(s string) (text, rest string) {
	head := min(len(s), binary.MaxVarintLen64)
	length, n := binary.Uvarint([]byte(s[:head]))
	return s[n:][:length], s[n+int(length):]
}
