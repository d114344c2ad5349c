package guardtest

import (
	"context"
	"fmt"
	"sync"

	"github.com/leasenode/leasenode/holder/guard"
)

// Memory is a [guard.Guard] that remembers tokens for as long as it exists. It shows what a guard
// does, and serves in tests of programs that use one.
type Memory struct {
	// validate and admit are the rules; [Broken] has others. admit returns what to remember as the
	// newest epoch, also with an error.
	validate func(guard.Token) error
	admit    func(token guard.Token, newest uint64) (uint64, error)

	mu   sync.Mutex
	keys map[string]*memoryKey
}

var _ guard.Guard = (*Memory)(nil)

// memoryKey is what a Memory knows of a key. Who has put an element into turn may use newest.
type memoryKey struct {
	turn   chan struct{}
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

// Do runs write under token: see [guard.Guard]. One write runs at a time for each key.
func (m *Memory) Do(ctx context.Context, token guard.Token, write func(context.Context) error) error {
	if err := m.validate(token); err != nil {
		return err
	}
	key := m.key(token.Key)
	select {
	case key.turn <- struct{}{}:
	case <-ctx.Done():
		return fmt.Errorf("wait for another write to %q: %w", token.Key, context.Cause(ctx))
	}
	defer func() { <-key.turn }()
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
		m.keys[name] = &memoryKey{turn: make(chan struct{}, 1)}
	}
	return m.keys[name]
}
