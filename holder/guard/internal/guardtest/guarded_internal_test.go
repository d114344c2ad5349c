package guardtest

import (
	"context"
	"sync"

	"github.com/leasenode/leasenode/holder/guard"
)

// Guard is a [Memory], or a broken variant of it.
type Guard interface {
	Do(ctx context.Context, token guard.Token, write func(context.Context) error) error
}

// ForGuard returns a subject that protects in-memory values with a guard. open is called once per
// simulated process.
func ForGuard(open func() Guard) Subject {
	all := &values{byKey: map[string]string{}}
	return Subject{Open: func(context.Context) (Resource, error) {
		return &guarded{guard: open(), values: all}, nil
	}}
}

type values struct {
	mu    sync.Mutex
	byKey map[string]string
}

type guarded struct {
	guard  Guard
	values *values
}

func (g *guarded) Write(ctx context.Context, w Write) error {
	return g.guard.Do(ctx, w.Token, func(context.Context) error {
		w.BeforeWrite()
		g.values.mu.Lock()
		defer g.values.mu.Unlock()
		g.values.byKey[w.Token.Key] = w.Value
		return nil
	})
}

func (g *guarded) Read(_ context.Context, key string) (string, error) {
	g.values.mu.Lock()
	defer g.values.mu.Unlock()
	return g.values.byKey[key], nil
}

func (*guarded) Close() error { return nil }
