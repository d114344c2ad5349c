package statestoretest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/leasenode/leasenode/holder/statestore"
)

var _ statestore.ObjectStore = (*Memory)(nil)

// Memory is an in-memory [statestore.ObjectStore]. It is safe for concurrent use. Create one with
// [NewMemory].
type Memory struct {
	mu      sync.Mutex
	objects map[string][]byte
}

// NewMemory returns an empty store.
func NewMemory() *Memory { return &Memory{objects: map[string][]byte{}} }

// PutIfAbsent implements [statestore.ObjectStore].
func (m *Memory) PutIfAbsent(ctx context.Context, name string, object []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := unavailable(ctx); err != nil {
		return err
	}
	if _, exists := m.objects[name]; exists {
		return fmt.Errorf("put %s: %w", name, statestore.ErrExists)
	}
	m.objects[name] = append([]byte{}, object...)
	return nil
}

// Get implements [statestore.ObjectStore].
func (m *Memory) Get(ctx context.Context, name string) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := unavailable(ctx); err != nil {
		return nil, err
	}
	object, exists := m.objects[name]
	if !exists {
		return nil, fmt.Errorf("get %s: %w", name, statestore.ErrNotFound)
	}
	return append([]byte{}, object...), nil
}

// List implements [statestore.ObjectStore]. The names are in order.
func (m *Memory) List(ctx context.Context, prefix string) ([]string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := unavailable(ctx); err != nil {
		return nil, err
	}
	names := slices.Sorted(maps.Keys(m.objects))
	return slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, prefix) }), nil
}

// DeletePrefix implements [statestore.ObjectStore].
func (m *Memory) DeletePrefix(ctx context.Context, prefix string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := unavailable(ctx); err != nil {
		return err
	}
	maps.DeleteFunc(m.objects, func(name string, _ []byte) bool { return strings.HasPrefix(name, prefix) })
	return nil
}

func unavailable(ctx context.Context) error {
	if ctx.Err() == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", statestore.ErrUnavailable, context.Cause(ctx))
}
