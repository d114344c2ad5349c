package fsm

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// Stats summarizes a state that passed [FSM.Verify].
type Stats struct {
	Digest query.Digest
	// Now is the cluster clock.
	Now lease.Instant
	// Keys is the number of records, and Held the number of leases unexpired at Now.
	Keys, Held uint64
	// Sessions is the number of unexpired sessions.
	Sessions uint64
	// HighestEpoch is the highest epoch of all keys, 0 if there are none.
	HighestEpoch uint64
	// BaseEpoch is the epoch above which new keys start.
	BaseEpoch uint64
}

// Verify scans a consistent view of the state. It checks that the lease rules can produce each
// record and its history, and that the counts, latest expiry and digest match the records. It
// returns the first [*CorruptStateError] or [*InvariantError], or [ErrClosed].
//
// Verify is for offline inspection: it is more thorough and slower than [FSM.CheckIntegrity].
// It uses constant memory.
func (f *FSM) Verify() (Stats, error) {
	var stats Stats
	err := f.read(func(tx *readTx) error {
		m := tx.meta
		v := &verifier{tx: tx, meta: m}
		v.stats = Stats{Digest: m.digest(), Now: m.now, Sessions: m.sessions, BaseEpoch: m.baseEpoch}
		if err := v.verify(); err != nil {
			return fmt.Errorf("verifying the state of log index %d: %w", m.index, err)
		}
		stats = v.stats
		return nil
	})
	return stats, err
}

// verifier reads the whole state. The state's metadata, [meta], has totals that are updated with each log entry, such
// as the number of keys. The verifier recomputes those totals from the stored data, and compares.
type verifier struct {
	tx       *readTx
	meta     meta
	stats    Stats
	sum      hashSum        // the sum of the hashes of all records and sessions, on which the digest is based
	sessions sessionChecker // checks that the sessions and the records agree
}

// verify checks the sessions, the records and the history of all keys, and then the totals.
func (v *verifier) verify() error {
	for r := range v.tx.rows(sessionsBucket, rowRange{}) {
		if err := v.sessions.addSessionRow(&v.meta, r); err != nil {
			return err
		}
		v.sum.addSessionRow(r)
	}

	for key, value := range v.tx.records(rowRange{}) {
		if err := v.verifyRecord(key, value); err != nil {
			return err
		}
	}

	// The history of all keys is in two buckets: one for renewals, and one for all other operations.
	for bucket := range v.meta.operationCounts {
		if err := v.verifyHistory(bucket); err != nil {
			return err
		}
	}
	return v.verifyTotals()
}

// verifyTotals compares the recomputed totals with the metadata.
func (v *verifier) verifyTotals() error {
	switch {
	case v.stats.Keys != v.meta.keys:
		return &InvariantError{Problem: fmt.Sprintf("there are %d records, but the count is %d",
			v.stats.Keys, v.meta.keys)}
	case v.sum != v.meta.sum:
		return &InvariantError{Problem: "the records and sessions do not match the digest"}
	}
	return v.sessions.checkTotals(&v.meta)
}

// verifyRecord checks one encoded record, and adds it to the totals.
func (v *verifier) verifyRecord(key string, value []byte) error {
	s, err := decodeRecord(key, string(value))
	if err != nil {
		return err
	}
	if err := v.meta.checkRecord(s); err != nil {
		if _, ok := errors.AsType[*InvariantError](err); !ok {
			err = &InvariantError{Key: s.record.Key, Problem: err.Error()}
		}
		return err
	}

	if problem := s.contradiction(v.meta.now); problem != "" {
		return &InvariantError{Key: s.record.Key, Problem: problem}
	}
	// Renewing a session does not rewrite its leases' records, so extend the stored expiry to that of the session.
	if err := v.tx.extend(&s.record); err != nil {
		return err
	}

	v.stats.Keys++
	v.stats.HighestEpoch = max(v.stats.HighestEpoch, s.record.Epoch)
	if !s.record.ExpiredAt(v.meta.now) {
		v.stats.Held++
	}

	v.sum.add(valueHash(key, value))
	v.sessions.addLease(s.record)
	return nil
}

// contradiction returns the first contradiction between the history and the record, or "". It
// does not repeat the checks of decodeRecord.
func (s *stored) contradiction(now lease.Instant) string {
	r := s.record
	// A "forget" declares the key's data erased up to its epoch. The record must remember the highest such epoch.
	for _, o := range s.history {
		if o.op == lease.OpForget && r.ForgottenAtEpoch < o.epoch {
			return fmt.Sprintf("forgotten floor is %d, but epoch %d was forgotten", r.ForgottenAtEpoch, o.epoch)
		}
	}

	if r.Evicted != s.underwent(lease.OpEvict) {
		return fmt.Sprintf("evicted is %v, which contradicts the history", r.Evicted)
	}
	return cmp.Or(s.expiryProblem(), s.maxTTLProblem(now))
}

// expiryProblem describes a lease whose expiry is impossible after its latest operation, or returns "". For example, a
// lease that was renewed at time 100 cannot expire at 90.
func (s *stored) expiryProblem() string {
	latest, until := s.latest(), s.record.LeaseUntil
	var valid bool
	switch latest.op {
	case lease.OpRestore: // ends the lease immediately
		valid = until == latest.at
	case lease.OpRelease, lease.OpEvict: // end it immediately or later
		valid = until >= latest.at
	default: // leaves it unexpired
		valid = until > latest.at
	}

	switch {
	case valid:
		return ""
	case latest.op == lease.OpRestore || latest.op == lease.OpRelease:
		return fmt.Sprintf("%v was at %d, but the lease expires at %d", latest.op, latest.at, until)
	default:
		return fmt.Sprintf("lease expires at %d, before the %v granted at %d", until, latest.op, latest.at)
	}
}

// maxTTLProblem describes a lease that expires more than [lease.MaxTTL] after it was last extended, or returns "".
func (s *stored) maxTTLProblem(now lease.Instant) string {
	latest, until := s.latest(), s.record.LeaseUntil
	extendedAt := latest.at
	// Suppose that a lease joins a session on Monday, and leaves it on Friday. It keeps Friday's expiry, but its history
	// still ends on Monday, because neither the session's renewals nor protocol.OpDetach appear in it.
	detachedSinceRenewal := latest.session != 0 && s.record.Session == 0
	if detachedSinceRenewal {
		extendedAt = now
	}
	if until.Sub(extendedAt) > lease.MaxTTL {
		return fmt.Sprintf("lease expires at %d, more than the maximum TTL after %d", until, extendedAt)
	}
	return ""
}

// verifyHistory checks one bucket of the history. Its keys are log indexes, and each value lists the operations of that
// log entry. Each operation must refer to a key that has a record, and their number must match the metadata.
func (v *verifier) verifyHistory(bucket int) error {
	var counted uint64
	for r := range v.tx.rows(bucket, rowRange{}) {
		key := []byte(r.key)
		references, failure := decodeReferences(string(r.value))
		if failure != nil {
			return corruptHistory(key, failure)
		}

		counted += uint64(len(references))
		if err := v.requireRecords(key, references); err != nil {
			return err
		}
	}

	if counted != v.meta.operationCounts[bucket] {
		return &InvariantError{Problem: fmt.Sprintf("there are %d entries in history index %d, but the count is %d",
			counted, bucket, v.meta.operationCounts[bucket])}
	}
	return nil
}

// requireRecords checks that the keys of the operations at an encoded log index have records.
func (v *verifier) requireRecords(logIndex []byte, references []operationRef) error {
	// Retiring a key deletes its record, but leaves its operations in the history.
	mayHaveRetiredKeys := v.meta.baseEpoch > 0 // retiring raises the base epoch
	if mayHaveRetiredKeys {
		return nil
	}
	for _, ref := range references {
		record, err := v.tx.value(recordsBucket, ref.key)
		if err != nil {
			return err
		}
		if record == nil {
			problem := fmt.Sprintf("history entry at log index %x has no record", logIndex)
			return &InvariantError{Key: ref.key, Problem: problem}
		}
	}
	return nil
}
