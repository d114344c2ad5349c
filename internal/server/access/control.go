package access

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/leasenode/leasenode/lease"
)

// Control holds the current policy, which a reload can replace. It also tracks the long-running calls, which
// register with While, and cancels those that lose their permission. It is safe for concurrent use.
type Control struct {
	mu     sync.Mutex
	policy *Policy
	calls  map[*longCall]struct{}
}

// longCall is a long-running call, such as a watch, that needs a permission throughout.
type longCall struct {
	client Credentials
	need   Requirement
	cancel context.CancelCauseFunc
}

// NewControl returns a Control with the initial policy p.
func NewControl(p *Policy) *Control { return &Control{policy: p, calls: map[*longCall]struct{}{}} }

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

// ErrStaleToken ends a call whose token was sufficient when the call began. The client may have a newer token by
// now. So the error is [lease.ErrUnavailable], which makes it retry, and the retry gets any final error.
var ErrStaleToken = fmt.Errorf("the token has expired or has lost its access; send the current one: %w",
	lease.ErrUnavailable)

// EndStale ends the calls whose JWT has expired, or whose signing key the issuer has withdrawn. Call it
// periodically.
func (c *Control) EndStale() { c.recheck(Credentials.isJWT) }

// recheck checks the calls whose credentials are selected against the current policy, and cancels those that it
// denies. That may verify many signatures, so it runs without the mutex, which every request needs.
func (c *Control) recheck(selected func(Credentials) bool) {
	c.mu.Lock()
	p := c.policy
	calls := slices.Collect(maps.Keys(c.calls))
	c.mu.Unlock()

	for _, call := range calls {
		if !selected(call.client) {
			continue
		}
		if err := p.Check(call.client, call.need); err != nil {
			if call.client.Certificate == "" { // a retry on the same connection would have the same certificate
				err = ErrStaleToken
			}
			call.cancel(err)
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
	call := &longCall{client, n, cancel}
	c.mu.Lock()
	c.calls[call] = struct{}{} // before the check, so that no new policy is missed
	c.mu.Unlock()

	release = func() {
		cancel(nil)
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.calls, call)
	}
	if err := c.Policy().Check(client, n); err != nil {
		release()
		return nil, nil, err
	}
	return ctx, release, nil
}
