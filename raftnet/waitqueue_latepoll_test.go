package raftnet_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// A client waits for a key by sending overlapping requests, its "polls". Normally, each poll replaces the previous one,
// which then returns "held". But the network can reorder polls, so each says how long the client had waited when it was
// sent. A poll is "late" if one with a longer wait, a newer one, has arrived before it.
//
// The tests run in virtual time, with these helpers from other files:
//
//	withHeldKey(t, nodes, test)        a cluster with the leader l, in which "holder" has the key at epoch 1
//	l.poll(owner, timeout, waited)     starts a poll in the background; noPriorWait is a waited of 0
//	p.pending(t, name)                 checks that poll p is still open
//	p.granted(t, owner, epoch)         waits until p returns the key
//	p.wantPosition(t, name, position)  waits until p returns "held", with that position in the wait queue

// packTogether blocks the log with as many entries in flight as are allowed. Mutations that
// arrive until resume is called are packed into one entry.
func (m *member) packTogether(t *testing.T) (resume func()) {
	t.Helper()
	unblock := m.log.hang()
	first := m.doInBackground(acquire("x", "o", heldTTL))
	second := m.doInBackground(acquire("y", "o", heldTTL))
	return func() {
		unblock()
		assert.NoError(t, <-first)
		assert.NoError(t, <-second)
	}
}

// A poll that arrives after one that was sent later does not replace it: the client cancels the
// older one first.
func TestLatePollDoesNotReplaceNewer(t *testing.T) {
	withHeldKey(t, 1, func(t *testing.T, _ *cluster, l *member) {
		b := l.poll("b", longPoll, noPriorWait)
		newer := l.poll("a", longPoll, 20*time.Millisecond)
		before := l.fsm.AppliedIndex()
		late := l.poll("a", 250*time.Millisecond, 10*time.Millisecond)
		later := l.poll("a", 2*time.Second, noPriorWait)
		newer.pending(t, "newer poll")
		late.pending(t, "late poll")
		if used := l.fsm.AppliedIndex() - before; used != 0 {
			t.Errorf("late polls took %d entries, want 0", used)
		}
		began := time.Now()
		late.wantPosition(t, "late poll", 1) // it has waited longer than b
		if took := time.Since(began); took != 250*time.Millisecond {
			t.Errorf("late poll returned after %v, want 250ms", took)
		}
		later.wantPosition(t, "later poll", 1)
		newer.pending(t, "newer poll")
		l.mustDo(t, release("holder", 1))
		newer.granted(t, "a", 2)
		b.pending(t, "b")
		b.cancel()
	})
}

// Three polls arrive late, and replace each other. The second replaces the first, because their waits are equal.
// The third replaces the second, because its wait is longer. When the newer poll is canceled, the third gets the key.
func TestLatePollReplacesOlderPolls(t *testing.T) {
	withHeldKey(t, 1, func(t *testing.T, _ *cluster, l *member) {
		newer := l.poll("a", longPoll, time.Second)
		one := l.poll("a", longPoll, noPriorWait)
		two := l.poll("a", longPoll, noPriorWait)
		one.wantPosition(t, "first poll", 1)
		three := l.poll("a", longPoll, 10*time.Millisecond)
		two.wantPosition(t, "second poll", 1)
		newer.cancel()
		<-newer.result
		l.mustDo(t, release("holder", 1))
		three.granted(t, "a", 2)
	})
}

// When the newer poll ends, the late one takes over its position without a gap.
func TestLatePollInheritsPosition(t *testing.T) {
	for name, end := range map[string]func(t *testing.T, newer waiting){
		"timeout": func(t *testing.T, newer waiting) { newer.wantPosition(t, "newer poll", 1) },
		"cancellation": func(t *testing.T, newer waiting) {
			newer.cancel()
			if got := <-newer.result; !errors.Is(got.err, lease.ErrUnavailable) {
				t.Errorf("canceled poll = %v, want ErrUnavailable", got.err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHeldKey(t, 1, func(t *testing.T, _ *cluster, l *member) {
				newer := l.poll("a", time.Second, 20*time.Millisecond)
				b := l.poll("b", longPoll, noPriorWait)
				late := l.poll("a", longPoll, noPriorWait)
				end(t, newer)
				late.pending(t, "late poll")
				l.mustDo(t, release("holder", 1))
				late.granted(t, "a", 2)
				b.pending(t, "b")
				b.cancel()
			})
		})
	}
}

// The newer poll is canceled while its acquire is still queued. The leader must then propose an acquire for the late
// poll, or it would never learn that the key is held, and could not report a position.
func TestLatePollReplacesUnproposedPoll(t *testing.T) {
	withHeldKey(t, 1, func(t *testing.T, _ *cluster, l *member) {
		resume := l.packTogether(t)
		newer := l.poll("a", longPoll, time.Second)
		late := l.poll("a", time.Second, noPriorWait)
		newer.cancel()
		if got := <-newer.result; !errors.Is(got.err, lease.ErrUnavailable) {
			t.Errorf("canceled poll = %v, want ErrUnavailable", got.err)
		}
		resume()
		late.wantPosition(t, "late poll", 1)
	})
}

// The release grants the key to the newest poll. Each late poll then repeats the acquire in an entry of its own, which
// makes three entries. As retries, they change nothing, and return what remains of the same lease.
func TestLatePollFindsGrant(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, _ *cluster, l *member) {
		newer := l.poll("a", longPoll, time.Second)
		late := l.poll("a", longPoll, time.Millisecond)
		later := l.poll("a", longPoll, noPriorWait)
		before := l.fsm.AppliedIndex()
		l.mustDo(t, release("holder", 1))
		one := newer.granted(t, "a", 2)
		two := late.granted(t, "a", 2)
		three := later.granted(t, "a", 2)
		if !one.Changed || two.Changed || three.Changed {
			t.Errorf("Changed = %v, %v, %v; want true, false, false", one.Changed, two.Changed, three.Changed)
		}
		if two.Now.Add(two.Remaining) > one.Now.Add(one.Remaining) {
			t.Errorf("late poll has %v at %d, the newer %v at %d; want the late poll's expiry to be no later",
				two.Remaining, two.Now, one.Remaining, one.Now)
		}
		if used := l.fsm.AppliedIndex() - before; used != 3 {
			t.Errorf("release and late polls took %d entries, want 3", used)
		}
	})
}

// The entry that grants the key to the newer poll is stuck in the log for 400 ms, and that poll is canceled. The leader
// normally releases a grant that nobody receives, but here the late poll can still deliver it. The late poll must get a
// fresh result, with the 400 ms deducted, not that of the stuck entry.
//
// Each case sends the late poll before or after hang, which blocks the log and proposes the holder's release.
func TestGrantIsNotReleasedWhileLatePollWaits(t *testing.T) {
	for name, join := range map[string]func(l *member, hang func()) waiting{
		"arrives before the entry": func(l *member, hang func()) waiting {
			w := l.poll("a", longPoll, noPriorWait)
			hang()
			return w
		},
		"arrives during the entry": func(l *member, hang func()) waiting {
			hang()
			return l.poll("a", longPoll, noPriorWait)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHeldKey(t, 3, func(t *testing.T, _ *cluster, l *member) {
				newer := l.poll("a", longPoll, time.Second)
				var released <-chan error
				var resume func()
				late := join(l, func() {
					resume = l.log.hang()
					released = l.doInBackground(release("holder", 1))
				})
				time.Sleep(400 * time.Millisecond) // too short for the leader to step down
				newer.cancel()
				if got := <-newer.result; !errors.Is(got.err, lease.ErrOutcomeUnknown) {
					t.Errorf("canceled poll = %v, want ErrOutcomeUnknown", got.err)
				}
				late.pending(t, "late poll")
				resume()
				require.NoError(t, <-released)
				if got := late.granted(t, "a", 2); got.Remaining > heldTTL-400*time.Millisecond {
					t.Errorf("late poll: Remaining = %v, want at least 400ms less than the TTL", got.Remaining)
				}
				time.Sleep(time.Second)
				if view, err := l.fsm.Get("k"); err != nil || view.Record.ExpiredAt(view.Now) {
					t.Errorf("Get() = %+v, %v; want the lease still held", view, err)
				}
			})
		})
	}
}

// Late polls end with the leadership, as all others do.
func TestLatePollsEndWithTheLeadership(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, c *cluster, l *member) {
		polls := []waiting{l.poll("a", longPoll, time.Second), l.poll("a", longPoll, noPriorWait)}
		time.Sleep(time.Second) // so that none of them is in flight
		began := time.Now()
		c.isolate(l)
		for _, w := range polls {
			if got := <-w.result; !errors.Is(got.err, lease.ErrUnavailable) {
				t.Errorf("Wait() on an isolated leader = %v, want ErrUnavailable", got.err)
			}
		}
		if took := time.Since(began); took > 3*time.Second {
			t.Errorf("poll returned after %v, want at most 3s", took)
		}
	})
}

// Polls that arrive in reverse order replace none, and so pile up to the limit. A still older one is then rejected, but
// a newer one is accepted, and replaces them all.
func TestTooManyPollsOfOneAttempt(t *testing.T) {
	withHeldKey(t, 1, func(t *testing.T, _ *cluster, l *member) {
		const limit = 16
		var polls []waiting
		for i := range limit {
			polls = append(polls, l.poll("a", longPoll, time.Duration(limit-i)*time.Second))
		}
		got := <-l.poll("a", longPoll, noPriorWait).result
		exhausted, ok := errors.AsType[*lease.ExhaustedError](got.err)
		if !ok || exhausted.Limit != limit || exhausted.Key != "k" {
			t.Errorf("poll beyond the limit = %v, want an ExhaustedError for k with limit %d", got.err, limit)
		}
		newest := l.poll("a", longPoll, time.Minute)
		for _, w := range polls {
			w.wantPosition(t, "replaced poll", 1)
		}
		l.mustDo(t, release("holder", 1))
		newest.granted(t, "a", 2)
	})
}

// The first poll of a wait returns the current owner, even if a second poll replaces it
// before the leader knows the record of the key: clients send the first poll to learn the owner.
func TestReplacedPollReportsOwner(t *testing.T) {
	withHeldKey(t, 1, func(t *testing.T, _ *cluster, l *member) {
		resume := l.packTogether(t)
		first := l.poll("a", 250*time.Millisecond, noPriorWait)
		second := l.poll("a", longPoll, 10*time.Millisecond)
		resume()
		got := <-first.result
		held, ok := errors.AsType[*lease.HeldError](got.err)
		if !ok || held.Record.Owner != "holder" || held.QueuePosition != 1 {
			t.Errorf("first poll = %v, %v; want a HeldError with owner holder and position 1", got.Result, got.err)
		}
		second.pending(t, "second poll")
		l.mustDo(t, release("holder", 1))
		second.granted(t, "a", 2)
	})
}

// A second poll replaces the first while the key is free. The first still gets the grant, and the second returns the
// same lease, as a retry.
func TestReplacedPollAcquiresFreeKey(t *testing.T) {
	withHeldKey(t, 1, func(t *testing.T, _ *cluster, l *member) {
		l.mustDo(t, release("holder", 1))
		resume := l.packTogether(t)
		first := l.poll("a", 250*time.Millisecond, noPriorWait)
		second := l.poll("a", longPoll, 10*time.Millisecond)
		resume()
		one := first.granted(t, "a", 2)
		two := second.granted(t, "a", 2)
		if !one.Changed || two.Changed {
			t.Errorf("Changed = %v, %v; want true, false", one.Changed, two.Changed)
		}
		if _, err := l.Propose(context.Background(), []protocol.Mutation{release("a", 2)}); err != nil {
			t.Fatal(err)
		}
	})
}
