package access

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/leasenode/leasenode/lease"
)

// Control holds the current policy, which can be replaced. It is safe for concurrent use.
type Control struct {
	mu     sync.Mutex
	policy *Policy
	uses   map[*use]struct{}
}

// use is a long-running call, such as a watch, that needs a permission throughout.
type use struct {
	client Credentials
	need   Requirement
	cancel context.CancelCauseFunc
}

// NewControl returns a Control with the initial policy p.
func NewControl(p *Policy) *Control { return &Control{policy: p, uses: map[*use]struct{}{}} }

// Policy returns the current policy.
func (c *Control) Policy() *Policy {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.policy
}

// Replace installs p and cancels the long-running calls that it denies.
func (c *Control) Replace(p *Policy) {
	c.mu.Lock()
	c.policy = p
	c.mu.Unlock()
	c.recheck(func(Credentials) bool { return true })
}

// ErrStaleToken ends a use whose JWT was valid when it began. It is [lease.ErrUnavailable], because
// the client should have a newer token by now.
var ErrStaleToken = fmt.Errorf("the token has expired or is no longer trusted; send the current one: %w",
	lease.ErrUnavailable)

// EndStale ends the uses whose JWT has expired or whose key was withdrawn. Call it periodically.
func (c *Control) EndStale() { c.recheck(Credentials.isJWT) }

// recheck cancels the uses with selected credentials that the current policy denies. It may verify
// many signatures, so it does that without the mutex, which every call needs.
func (c *Control) recheck(selected func(Credentials) bool) {
	c.mu.Lock()
	p := c.policy
	uses := slices.Collect(maps.Keys(c.uses))
	c.mu.Unlock()

	for _, u := range uses {
		if !selected(u.client) {
			continue
		}
		if err := p.Check(u.client, u.need); err != nil {
			if u.client.isJWT() && lease.CodeOf(err) != lease.CodeForbidden {
				err = ErrStaleToken
			}
			u.cancel(err)
		}
	}
}

// While returns a context that ends when the policy no longer grants n to client, with the error
// of [Policy.Check] or [ErrStaleToken] as its cause. The caller must call release.
func (c *Control) While(
	ctx context.Context,
	client Credentials,
	n Requirement,
) (_ context.Context, release func(), err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	u := &use{client, n, cancel}
	c.mu.Lock()
	c.uses[u] = struct{}{} // before the check, so that no new policy is missed
	c.mu.Unlock()

	release = func() {
		cancel(nil)
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.uses, u)
	}
	if err := c.Policy().Check(client, n); err != nil {
		release()
		return nil, nil, err
	}
	return ctx, release, nil
}
