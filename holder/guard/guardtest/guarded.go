package guardtest

import (
	"context"
	"io"
	"sync"

	"github.com/leasenode/leasenode/holder/guard"
)

// ForGuard returns a subject that protects in-memory values with a guard. open is called once per
// simulated process. A guard that implements [io.Closer] is closed after use.
func ForGuard(open func(context.Context) (guard.Guard, error)) Subject {
	s, _ := guardedValues(open)
	return s
}

func guardedValues(open func(context.Context) (guard.Guard, error)) (Subject, *values) {
	all := &values{byKey: map[string]string{}}
	return Subject{Open: func(ctx context.Context) (Resource, error) {
		g, err := open(ctx)
		if err != nil {
			return nil, err
		}
		return &guarded{guard: g, values: all}, nil
	}}, all
}

type values struct {
	mu    sync.Mutex
	byKey map[string]string
}

type guarded struct {
	guard  guard.Guard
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

func (g *guarded) Close() error {
	if closer, ok := g.guard.(io.Closer); ok {
		return closer.Close()
	}
	return nil
}
