package fsm

import (
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
)

// eventLogState implements [eventlog.State].
type eventLogState struct{ fsm *FSM }

var _ eventlog.State = eventLogState{}

// Leases implements [eventlog.State]. It holds a read transaction, and no more than one
// record at a time.
func (s eventLogState) Leases(yield func(key string, end lease.Instant)) (index uint64, now lease.Instant, err error) {
	err = s.fsm.read(func(tx *readTx) error {
		index, now = tx.meta.index, tx.meta.now
		for key, value := range tx.records("") {
			record, err := decodeNumbers(key, value)
			if err != nil {
				return err
			}
			if !record.ExpiredAt(now) {
				yield(record.Key, record.LeaseUntil)
			}
		}
		return nil
	})
	return index, now, err
}

// Records implements [eventlog.State].
func (s eventLogState) Records(keys []string) (records []lease.Record, index uint64, err error) {
	records = make([]lease.Record, len(keys))
	m, err := s.fsm.lookUp(keys, func(i int, value []byte) error {
		records[i].Key = keys[i]
		if value == nil {
			return nil
		}
		return decodeReadable(&records[i], string(value))
	})
	return records, m.index, err
}
