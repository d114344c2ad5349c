package eventlog

import (
	"encoding/binary"
	"maps"
	"slices"
	"unsafe"

	"github.com/leasenode/leasenode/lease"
)

// event is a kept event, with all its texts in one allocation.
type event struct {
	until lease.Instant
	epoch uint64
	floor uint64
	// text has the key, the owner, who has evicted or retired, and the attributes: names and
	// values, sorted by name, each after its length as a uvarint.
	text           string
	order          uint32 // its number in its log entry
	key, owner, by uint16 // lengths
	kind           lease.EventKind
	evicted        bool
}

// eventBytes is the size of an event without its texts.
const eventBytes = int(unsafe.Sizeof(event{}))

// newEvent returns the event number order of a log entry, which tells of c.After.
func newEvent(kind lease.EventKind, order uint32, c RecordChange) event {
	r := c.After
	var attributes []byte
	if len(r.Attributes) > 0 {
		for _, name := range slices.Sorted(maps.Keys(r.Attributes)) {
			attributes = appendText(appendText(attributes, name), r.Attributes[name])
		}
	}
	return event{
		kind: kind, evicted: r.Evicted, order: order, until: r.LeaseUntil, epoch: r.Epoch, floor: r.ForgottenAtEpoch,
		text: r.Key + r.Owner + c.By + string(attributes), key: uint16(len(r.Key)), owner: uint16(len(r.Owner)), by: uint16(len(c.By)),
	}
}

func appendText(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

func (e *event) keyText() string { return e.text[:e.key] }

func (e *event) byText() string { return e.text[int(e.key)+int(e.owner):][:e.by] }

func (e *event) bytes() int { return eventBytes + len(e.text) }

// record returns the record in e. Its texts share e's memory.
func (e *event) record() lease.Record {
	r := lease.Record{
		Key: e.text[:e.key], Owner: e.text[e.key:][:e.owner],
		Epoch: e.epoch, LeaseUntil: e.until, ForgottenAtEpoch: e.floor, Evicted: e.evicted,
	}
	rest := e.text[int(e.key)+int(e.owner)+int(e.by):]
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
