package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
)

// Stable store keys that need special handling.
const (
	keyVoteTerm      = "LastVoteTerm"
	keyVoteCandidate = "LastVoteCand"
	keyCurrentTerm   = "CurrentTerm"
)

// stableStore is raft's stable store. raft writes a vote as two values, first its term and then
// its candidate. If the process exited between the two, the new term would have the candidate of
// an earlier vote, and the node could vote twice in that term (RW31). So the term stays in memory
// until the candidate is written, and then both are written together. Until then, Get returns
// the earlier vote. All other values are written immediately.
//
// When Set returns nil, the value is durable. Set also works while the disk is full, since
// values are short. For an absent key, Get returns the error "not found", which raft expects.
// It is safe for concurrent use.
type stableStore struct {
	store *store

	mu sync.Mutex
	// pending is the term of a vote whose candidate is not written yet, or nil if there is none.
	pending []byte
}

// Set writes a value. Writing the candidate of a vote without its term first is an error.
func (s *stableStore) Set(key, value []byte) error {
	if len(key) == 0 || len(key) > maxStableBytes || len(value) > maxStableBytes {
		return fmt.Errorf("stable store: the key (%d bytes) or the value (%d bytes) exceeds %d bytes",
			len(key), len(value), maxStableBytes)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.store.failStop.failure(); err != nil {
		return err
	}

	switch string(key) {
	case keyVoteTerm:
		s.pending = append([]byte{}, value...)
		return nil
	case keyVoteCandidate:
		if s.pending == nil {
			return errors.New("stable store: the candidate of a vote was written without its term")
		}
		term := s.pending
		s.pending = nil
		return s.write(func(h *metadata) *metadata { return h.with(keyVoteTerm, term).with(keyVoteCandidate, value) })
	default:
		return s.write(func(h *metadata) *metadata { return h.with(string(key), value) })
	}
}

func (s *stableStore) write(change func(*metadata) *metadata) error {
	s.store.writing.Lock()
	defer s.store.writing.Unlock()
	return s.store.write(LogChange{}, change(s.store.metadata()))
}

// Get returns a copy of the value of key.
func (s *stableStore) Get(key []byte) ([]byte, error) {
	value, ok := s.store.metadata().stable[string(key)]
	if !ok {
		return nil, errNotFound
	}
	return append([]byte{}, value...), nil
}

// SetUint64 is Set for a number.
func (s *stableStore) SetUint64(key []byte, value uint64) error {
	return s.Set(key, binary.BigEndian.AppendUint64(nil, value))
}

// GetUint64 is Get for a number.
func (s *stableStore) GetUint64(key []byte) (uint64, error) {
	value, err := s.Get(key)
	if err != nil {
		return 0, err
	}
	if len(value) != 8 {
		return 0, fmt.Errorf("the value of %q is not a number", key)
	}
	return binary.BigEndian.Uint64(value), nil
}
