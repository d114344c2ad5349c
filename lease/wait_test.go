package lease_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

func TestPollLimits(t *testing.T) {
	valid := func(change func(*lease.Poll)) lease.Poll {
		p := lease.Poll{
			Mutation: lease.AcquireRequest{Key: "k", Owner: "o", TTL: 8 * time.Second, RequestID: "r"}.Mutation(),
			Wait:     time.Second,
		}
		change(&p)
		return p
	}
	for _, c := range []struct {
		name, field string
		poll        lease.Poll
	}{
		{"valid", "", valid(func(*lease.Poll) {})},
		{"a quarter of the ttl", "", valid(func(p *lease.Poll) { p.Wait = 2 * time.Second })},
		{"more than a quarter", "wait", valid(func(p *lease.Poll) { p.Wait = 2*time.Second + time.Millisecond })},
		{"10 s", "", valid(func(p *lease.Poll) {
			p.Mutation.TTL = time.Hour
			p.Wait = 10 * time.Second
		})},
		{"more than 10 s", "wait", valid(func(p *lease.Poll) {
			p.Mutation.TTL = time.Hour
			p.Wait = 10*time.Second + 1
		})},
		{"no wait", "wait", valid(func(p *lease.Poll) { p.Wait = 0 })},
		{"waited without a wait", "waited", valid(func(p *lease.Poll) {
			p.Wait = 0
			p.Waited = 1
		})},
		{"no request id", "request_id", valid(func(p *lease.Poll) { p.Mutation.RequestID = "" })},
		{"waited", "", valid(func(p *lease.Poll) { p.Waited = lease.MaxWait })},
		{"waited too long", "waited", valid(func(p *lease.Poll) { p.Waited = lease.MaxWait + 1 })},
		{"negative waited", "waited", valid(func(p *lease.Poll) { p.Waited = -1 })},
		{"a bad mutation", "ttl", valid(func(p *lease.Poll) { p.Mutation.TTL = 0 })},
	} {
		err := c.poll.Validate()
		invalid, ok := errors.AsType[*lease.InvalidError](err)
		if ok != (c.field != "") || (ok && invalid.Field != c.field) {
			t.Errorf("Validate(%s) = %v, want invalid field %q", c.name, err, c.field)
		}
	}
}

func TestWaitObserverReportsOnlyChanges(t *testing.T) {
	var positions []int
	observe := lease.WaitObserver(func(held lease.HeldError) { positions = append(positions, held.QueuePosition) })
	attempt := func(owner string, epoch uint64, position int, remaining time.Duration) {
		observe(fmt.Errorf("attempt: %w", &lease.HeldError{
			Record:        lease.Record{Owner: owner, Epoch: epoch},
			QueuePosition: position,
			Remaining:     remaining,
		}))
	}
	observe(lease.ErrUnavailable)
	attempt("o", 1, 2, 0)
	attempt("o", 1, 2, time.Second)
	observe(lease.ErrUnavailable)
	attempt("o", 1, 1, 0)
	attempt("o", 2, 1, 0)
	if !slices.Equal(positions, []int{2, 1, 1}) {
		t.Errorf("reported positions = %v, want [2 1 1]", positions)
	}
}
