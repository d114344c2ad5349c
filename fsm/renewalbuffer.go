package fsm

import (
	"encoding/binary"
	"fmt"
	"slices"
	"unsafe"

	"github.com/tidwall/btree"

	"github.com/leasenode/leasenode/lease"
)

// renewalBuffer is a write-back cache for what renewals change: the end of a lease, and the renewals
// in its history. A lease that is only renewed costs no read and no write of its record, whatever
// the size of its attributes and history.
//
// Invariant: the state of a key is its record in the write buffer or the state file, overlaid with
// its partial record here, if there is one. Any other operation on the key merges the two and removes
// the partial record. Nodes may buffer different keys: no result, digest or snapshot depends on it.
//
// Readers never flush it. They take a copy-on-write view.
type renewalBuffer struct {
	current renewalView
	// slots is current.index as a hash table. Searching the tree took a third of a renewal's time.
	slots map[string]int
	// generation counts the views. Only the chunks of this generation are not shared with one.
	generation uint64
	bytes      int
	// hand is the slot after which the next search for evictable records begins.
	hand int
	// expected is the slot after the one that find returned last.
	expected int
}

// renewalView maps keys to partial records. Invariant: n records are in the slots 0 to n-1.
type renewalView struct {
	index  *btree.Map[string, int]
	chunks []*renewalChunk
}

const chunkSlots = 127 // 1 KiB with the generation

type renewalChunk struct {
	records    [chunkSlots]*stored
	generation uint64
}

func (v *renewalView) at(slot int) *stored { return v.chunks[slot/chunkSlots].records[slot%chunkSlots] }

// get returns the partial record of key, or nil.
func (v *renewalView) get(key string) *stored {
	if slot, ok := v.index.Get(key); ok {
		return v.at(slot)
	}
	return nil
}

func newRenewalBuffer() renewalBuffer {
	return renewalBuffer{current: renewalView{index: &btree.Map[string, int]{}}, slots: map[string]int{}}
}

// view returns a copy that later changes do not affect. It must not run concurrently with them.
func (r *renewalBuffer) view() renewalView {
	r.generation++
	return renewalView{index: r.current.index.Copy(), chunks: slices.Clone(r.current.chunks)}
}

// get returns the partial record of key, or nil.
func (r *renewalBuffer) get(key string) *stored {
	if slot, ok := r.slots[key]; ok {
		return r.current.at(slot)
	}
	return nil
}

// find returns the slot of key, for the goroutine that applies entries. Holders renew in the same order
// each time, so trying the next slot first usually saves a lookup and its cache misses.
func (r *renewalBuffer) find(key string) (slot int, ok bool) {
	slot, ok = r.expected, true
	if slot >= len(r.slots) || r.current.at(slot).record.Key != key {
		slot, ok = r.slots[key]
	}
	r.expected = slot + 1
	return slot, ok
}

// update applies changes in order.
func (r *renewalBuffer) update(changes []change) {
	for _, c := range changes {
		if !c.after.isPartial() {
			r.remove(c.key())
		} else if slot, ok := r.find(c.key()); ok {
			r.store(slot, c.after)
		} else {
			r.assign(len(r.slots), c.after)
		}
	}
}

// remove moves the last record into the slot of key.
func (r *renewalBuffer) remove(key string) {
	slot, ok := r.slots[key]
	if !ok {
		return
	}
	last := len(r.slots) - 1
	r.assign(slot, r.current.at(last))
	r.store(last, nil)
	delete(r.slots, key)
	r.current.index.Delete(key)
}

func (r *renewalBuffer) assign(slot int, s *stored) {
	if slot == len(r.current.chunks)*chunkSlots {
		r.current.chunks = append(r.current.chunks, &renewalChunk{generation: r.generation})
	}
	r.slots[s.record.Key] = slot
	r.current.index.Set(s.record.Key, slot)
	r.store(slot, s)
}

func (r *renewalBuffer) store(slot int, s *stored) {
	chunk := r.current.chunks[slot/chunkSlots]
	if chunk.generation != r.generation {
		chunk = &renewalChunk{records: chunk.records, generation: r.generation}
		r.current.chunks[slot/chunkSlots] = chunk
	}
	r.bytes += partialBytes(s) - partialBytes(chunk.records[slot%chunkSlots])
	chunk.records[slot%chunkSlots] = s
}

// partialBytes returns the approximate memory of a partial record in the buffer.
func partialBytes(s *stored) int {
	if s == nil {
		return 0
	}
	const indexBytes = 96
	return indexBytes + int(unsafe.Sizeof(*s)) + len(s.record.Key) + len(s.record.Owner) +
		renewalsCapacity(len(s.renewals))*int(unsafe.Sizeof(moment{}))
}

// evictable returns changes that remove the leases that have expired among the next examine records,
// and then as many records as it takes to get within limit bytes.
func (r *renewalBuffer) evictable(now lease.Instant, examine, limit int) (evicted []change) {
	excess := r.bytes - limit
	for i := 0; i < len(r.slots) && (i < examine || excess > 0); i++ {
		r.hand = (r.hand + 1) % len(r.slots)
		if s := r.current.at(r.hand); excess > 0 || s.record.ExpiredAt(now) {
			evicted = append(evicted, change{before: s})
			excess -= partialBytes(s)
		}
	}
	return evicted
}

// evictRenewals merges some partial records into their full records, before the changes of an entry
// are added. It examines more records than the entry adds, so expired leases do not accumulate.
func (b *writeBuffer) evictRenewals(next []change) error {
	examine := 8
	for _, c := range next {
		if c.after.isPartial() && !c.before.isPartial() {
			examine += 2
		}
	}
	evicted := b.renewals.evictable(b.meta.now, examine, b.limits.RenewalBytes)
	for _, c := range evicted {
		merged, err := b.record(c.key())
		if err != nil {
			return err
		}
		b.set(b.loaded[c.key()], merged)
	}
	if len(evicted) > 0 {
		b.publish(evicted)
	}
	return nil
}

// overlay returns the full record s with the renewals of partial, which may be nil.
func overlay(s, partial *stored) (*stored, error) {
	if partial == nil {
		return s, nil
	}
	if s == nil || s.record.Epoch != partial.record.Epoch {
		return nil, &CorruptStateError{Where: fmt.Sprintf("%q", partial.record.Key), Problem: "the grant of a renewed lease is missing"}
	}
	merged := *s
	merged.record.LeaseUntil, merged.renewals = partial.record.LeaseUntil, partial.renewals
	return &merged, nil
}

// overlayValue is [overlay] for an encoded record. If value is corrupt, so is the result.
func overlayValue(value []byte, partial *stored) []byte {
	if partial == nil {
		return value
	}
	return encodeValue(partial, grantSection(value))
}

// packedRenewals is a [renewalView] for a scan. Within one round of renewals, a view keeps a second
// copy of the whole buffer alive. This takes a quarter of that, and has few pointers.
type packedRenewals struct {
	index  *btree.Map[string, int]
	values [][]byte // by slot, with empty grant sections
}

// pack returns the content of v, which must not be used afterwards.
func (v *renewalView) pack() packedRenewals {
	p := packedRenewals{index: v.index, values: make([][]byte, v.index.Len())}
	var value, arena []byte
	for slot := range p.values {
		if value = appendValue(value[:0], v.at(slot), nil); len(value) > cap(arena)-len(arena) {
			arena = make([]byte, 0, len(value)+32<<10)
		}
		arena = append(arena, value...)
		p.values[slot] = arena[len(arena)-len(value):]
	}
	*v = renewalView{}
	return p
}

// appendValue appends what [overlayValue] would return.
func (p packedRenewals) appendValue(b, key, value []byte) []byte {
	slot, ok := p.index.Get(string(key))
	if !ok {
		return append(b, value...)
	}
	packed, grant := p.values[slot], grantSection(value)
	_, n := binary.Uvarint(packed)
	b = binary.AppendUvarint(append(b, packed[:n]...), uint64(len(grant)))
	return append(append(b, grant...), packed[n+1:]...)
}
