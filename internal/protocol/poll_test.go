package protocol_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

func TestPollLimits(t *testing.T) {
	for _, c := range []struct {
		name    string
		change  func(*protocol.Poll) // applied to a valid poll with a TTL of 8 s
		invalid string               // the field that Validate rejects, if any
	}{
		{name: "valid", change: func(*protocol.Poll) {}},
		{name: "a quarter of the ttl", change: func(p *protocol.Poll) { p.Wait = 2 * time.Second }},
		{name: "more than a quarter", invalid: "wait", change: func(p *protocol.Poll) {
			p.Wait = 2*time.Second + time.Millisecond
		}},
		{name: "10 s", change: func(p *protocol.Poll) {
			p.Mutation.TTL = time.Hour
			p.Wait = 10 * time.Second
		}},
		{name: "more than 10 s", invalid: "wait", change: func(p *protocol.Poll) {
			p.Mutation.TTL = time.Hour
			p.Wait = 10*time.Second + 1
		}},
		{name: "no wait", invalid: "wait", change: func(p *protocol.Poll) { p.Wait = 0 }},
		{name: "waited without a wait", invalid: "waited", change: func(p *protocol.Poll) {
			p.Wait = 0
			p.Waited = 1
		}},
		{name: "no request id", invalid: "request_id", change: func(p *protocol.Poll) { p.Mutation.RequestID = "" }},
		{name: "waited", change: func(p *protocol.Poll) { p.Waited = lease.MaxWait }},
		{name: "waited too long", invalid: "waited", change: func(p *protocol.Poll) { p.Waited = lease.MaxWait + 1 }},
		{name: "negative waited", invalid: "waited", change: func(p *protocol.Poll) { p.Waited = -1 }},
		{name: "a bad mutation", invalid: "ttl", change: func(p *protocol.Poll) { p.Mutation.TTL = 0 }},
	} {
		poll := protocol.Poll{
			Mutation: protocol.MutationOf(lease.AcquireRequest{Key: "k", Owner: "o", TTL: 8 * time.Second, RequestID: "r"}),
			Wait:     time.Second,
		}
		c.change(&poll)
		err := poll.Validate()
		if c.invalid == "" {
			assert.NoError(t, err, c.name)
			continue
		}
		var invalid *lease.InvalidError
		if assert.ErrorAs(t, err, &invalid, c.name) {
			assert.Equal(t, c.invalid, invalid.Field, c.name)
		}
	}
}

func TestWaitObserverReportsOnlyChanges(t *testing.T) {
	var positions []int
	observe := protocol.WaitObserver(func(held lease.HeldError) { positions = append(positions, held.QueuePosition) })
	attempt := func(held lease.HeldError) { observe(fmt.Errorf("attempt: %w", &held)) }
	epoch1 := lease.Record{Owner: "o", Epoch: 1}
	epoch2 := lease.Record{Owner: "o", Epoch: 2}

	observe(lease.ErrUnavailable)
	attempt(lease.HeldError{Record: epoch1, QueuePosition: 2}) // reported: the first
	attempt(lease.HeldError{Record: epoch1, QueuePosition: 2, Remaining: time.Second})
	observe(lease.ErrUnavailable)
	attempt(lease.HeldError{Record: epoch1, QueuePosition: 1}) // reported: a new position
	attempt(lease.HeldError{Record: epoch2, QueuePosition: 1}) // reported: a new epoch
	if !slices.Equal(positions, []int{2, 1, 1}) {
		t.Errorf("reported positions = %v, want [2 1 1]", positions)
	}
}
