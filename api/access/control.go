package access

import (
	"context"
	"sync"
)

// Control has the policy in force, which can be replaced. It is safe for concurrent use.
type Control struct {
	mu     sync.Mutex
	policy *Policy
	uses   map[*use]struct{}
}

// use is something that lasts, as a watch does, and needs a right all the time.
type use struct {
	client Credentials
	need   Need
	cancel context.CancelCauseFunc
}

// NewControl returns a control with a first policy.
func NewControl(p *Policy) *Control { return &Control{policy: p, uses: map[*use]struct{}{}} }

// Policy returns the policy in force.
func (c *Control) Policy() *Policy {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.policy
}

// Replace puts another policy in force. What lasts and is no longer allowed ends.
func (c *Control) Replace(p *Policy) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.policy = p
	for u := range c.uses {
		if err := p.Check(u.client, u.need); err != nil {
			u.cancel(err)
		}
	}
}

// While returns a context that ends when the policy no longer grants n to client, with the error
// of [Policy.Check] as its cause. The caller has to call release.
func (c *Control) While(ctx context.Context, client Credentials, n Need) (_ context.Context, release func(), err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.policy.Check(client, n); err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	u := &use{client, n, cancel}
	c.uses[u] = struct{}{}
	return ctx, func() {
		cancel(nil)
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.uses, u)
	}, nil
}
