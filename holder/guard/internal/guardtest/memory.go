package guardtest

import (
	"context"
	"fmt"
	"sync"

	"github.com/leasenode/leasenode/holder/guard"
)

// Memory is an in-memory guard. It is safe for concurrent use. Create one with [NewMemory].
type Memory struct {
	// Tests replace validate and admit. admit returns the epoch to store, even on error.
	validate func(guard.Token) error
	admit    func(token guard.Token, newest uint64) (uint64, error)

	mu   sync.Mutex
	keys map[string]*memoryKey
}

// memoryKey is the state of one key. The semaphore lock guards newest.
type memoryKey struct {
	lock   chan struct{}
	newest uint64
}

// NewMemory returns a guard that has seen no token.
func NewMemory() *Memory {
	return &Memory{validate: guard.Token.Validate, admit: admit, keys: map[string]*memoryKey{}}
}

func admit(token guard.Token, newest uint64) (uint64, error) {
	if err := token.CheckAgainst(newest); err != nil {
		return newest, err
	}
	return token.Epoch, nil
}

// Do runs write unless token is invalid or stale. It serializes the writes to each key.
func (m *Memory) Do(ctx context.Context, token guard.Token, write func(context.Context) error) error {
	if err := m.validate(token); err != nil {
		return err
	}
	key := m.key(token.Key)
	select {
	case key.lock <- struct{}{}:
	case <-ctx.Done():
		return fmt.Errorf("wait for another write to %q: %w", token.Key, context.Cause(ctx))
	}
	defer func() { <-key.lock }()
	newest, err := m.admit(token, key.newest)
	key.newest = newest
	if err != nil {
		return err
	}
	return write(ctx)
}

func (m *Memory) key(name string) *memoryKey {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.keys[name] == nil {
		m.keys[name] = &memoryKey{lock: make(chan struct{}, 1)}
	}
	return m.keys[name]
}
