package conformance

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// claimant sends a check's requests for one key and owner. Its builder methods return modified copies.
//
// Every request goes through [do], which records it for the failure message, and skips it if the check has already
// failed.
type claimant struct {
	t          *checkRun
	key        string
	owner      string
	ttl        time.Duration
	requestID  string
	attributes map[string]string
	clock      lease.Clock // of a wait; may be nil
}

// claimant returns a claimant for the run's default key.
func (t *checkRun) claimant(owner string) claimant {
	return claimant{t: t, key: t.key("k"), owner: owner, ttl: ttl}
}

// forKey returns c with another key.
func (c claimant) forKey(key string) claimant {
	c.key = key
	return c
}

// forTTL returns c with another TTL.
func (c claimant) forTTL(ttl time.Duration) claimant {
	c.ttl = ttl
	return c
}

// withRequestID returns c with a request ID.
func (c claimant) withRequestID(requestID string) claimant {
	c.requestID = requestID
	return c
}

// with returns c with attributes.
func (c claimant) with(attributes map[string]string) claimant {
	c.attributes = attributes
	return c
}

func (c claimant) acquire() (lease.Result, error) {
	return do(c.t, c.step("acquire", 0), func() (lease.Result, error) {
		return c.t.subject.Store.Acquire(c.t.ctx, lease.AcquireRequest{
			Key:        c.key,
			Owner:      c.owner,
			TTL:        c.ttl,
			RequestID:  c.requestID,
			Attributes: c.attributes,
		})
	})
}

func (c claimant) renew(epoch uint64) (lease.Result, error) {
	return do(c.t, c.step("renew", epoch), func() (lease.Result, error) {
		return c.t.subject.Store.Renew(c.t.ctx, c.renewal(epoch))
	})
}

func (c claimant) renewal(epoch uint64) lease.RenewRequest {
	return lease.RenewRequest{Key: c.key, Owner: c.owner, Epoch: epoch, TTL: c.ttl}
}

func (c claimant) release(epoch uint64) (lease.Result, error) {
	return do(c.t, c.step("release", epoch), func() (lease.Result, error) {
		return c.t.subject.Store.Release(c.t.ctx, c.releaseRequest(epoch))
	})
}

// releaseAfter sends a delayed release, after which the key stays taken for keep.
func (c claimant) releaseAfter(epoch uint64, keep time.Duration) (lease.Result, error) {
	req := c.releaseRequest(epoch)
	req.Keep = keep
	return do(c.t, c.step("delayed release", epoch), func() (lease.Result, error) {
		return c.t.subject.Store.Release(c.t.ctx, req)
	})
}

func (c claimant) releaseRequest(epoch uint64) lease.ReleaseRequest {
	return lease.ReleaseRequest{Key: c.key, Owner: c.owner, Epoch: epoch}
}

func (c claimant) forget(epoch uint64) (lease.Result, error) {
	return do(c.t, c.step("forget", epoch), func() (lease.Result, error) {
		return c.t.subject.Store.Forget(c.t.ctx, lease.ForgetRequest{Key: c.key, Owner: c.owner, Epoch: epoch})
	})
}

// read gets the key.
func (c claimant) read() lease.Result {
	return c.t.wantSuccess(do(c.t, fmt.Sprintf("get %q", c.t.shortKey(c.key)), func() (lease.Result, error) {
		return c.t.subject.Store.Get(c.t.ctx, lease.GetRequest{Key: c.key})
	}))
}

// granted acquires the key and expects this epoch and the full TTL.
func (c claimant) granted(epoch uint64) lease.Result {
	result := c.t.wantSuccess(c.acquire())
	equal(c.t, "key", result.Record.Key, c.key)
	// The floor is copied from the result, so any value passes.
	want := expectedRecord{owner: c.owner, epoch: epoch, left: c.ttl, floor: result.Record.ForgottenAtEpoch}
	c.t.wantState(result, want)
	c.t.wantChanged(result)
	return result
}

// history returns the key's history.
func (c claimant) history() []lease.HistoryEntry {
	return c.t.history(lease.HistoryRequest{Key: c.key, PageSize: lease.MaxPageSize})
}

// step describes a request for failure messages. epoch is 0 for an acquire, which has none.
func (c claimant) step(op string, epoch uint64) string {
	step := fmt.Sprintf("%s %q by %.20q", op, c.t.shortKey(c.key), c.owner)
	if epoch > 0 {
		step += fmt.Sprintf(" at epoch %d", epoch)
	} else if c.requestID != "" {
		step += fmt.Sprintf(" as %.20q", c.requestID)
	}
	if c.ttl != ttl {
		step += fmt.Sprintf(" for %v", c.ttl)
	}
	return step
}
