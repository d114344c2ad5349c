package e2e_test

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// race makes the replicas acquire key concurrently, checks that the losers are rejected, and
// returns the winner.
func race(t *testing.T, key string, replicas map[string]*process, epoch uint64) (winner string) {
	t.Helper()
	for _, p := range replicas {
		p.send("acquire " + key)
	}
	responses := map[string]string{}
	for owner, p := range replicas {
		responses[owner] = p.line()
		if responses[owner] == fmt.Sprintf("held at %d", epoch) {
			if winner != "" {
				t.Fatalf("%s and %s were both granted epoch %d", winner, owner, epoch)
			}
			winner = owner
		}
	}
	for owner, result := range responses {
		if owner != winner && result != fmt.Sprintf("LEASE_HELD by %s at %d", winner, epoch) {
			t.Errorf("%s got %q, want LEASE_HELD by %q at epoch %d", owner, result, winner, epoch)
		}
	}
	return winner
}

func startReplicas(t *testing.T, c *cluster, prefix string, ttl time.Duration) map[string]*process {
	t.Helper()
	replicas := map[string]*process{}
	for i := range 6 {
		owner := fmt.Sprintf("%s%d", prefix, i)
		replicas[owner] = startReplica(t, c, owner, ttl)
	}
	return replicas
}

func TestConcurrentAcquiresHaveOneWinner(t *testing.T) {
	c := startCluster(t)
	const key = "acme/tenant-7"
	first := startReplicas(t, c, "p", 3*time.Second)
	winner := race(t, key, first, 1)
	if got := c.history(key); got != winner+":1" {
		t.Errorf("history = %s, want %s:1", got, winner)
	}

	second := startReplicas(t, c, "q", time.Minute)
	first[winner].signal(syscall.SIGKILL) // without releasing
	for {
		result, err := c.client.Get(c.timeoutContext(), lease.GetRequest{Key: key})
		require.NoError(t, err)
		if result.Remaining == 0 {
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	next := race(t, key, second, 2)
	if got := c.history(key); got != winner+":1 "+next+":2" {
		t.Errorf("history = %s, want %s:1 %s:2", got, winner, next)
	}
}

// resource rejects stale tokens.
type resource struct{ seen uint64 }

func (r *resource) write(token uint64) bool {
	if token < r.seen {
		return false
	}
	r.seen = token
	return true
}

func TestPausedProcessIsFencedOnResume(t *testing.T) {
	c := startCluster(t)
	const key = "acme/tenant-7"
	var data resource
	stopped := startReplica(t, c, "stopped", 3*time.Second)
	stopped.send("acquire " + key)
	stopped.wantLine("held at 1")
	data.write(1)
	stopped.signal(syscall.SIGSTOP)
	next := c.holder(c.Dial(), holder.Config{Owner: "next", TTL: time.Minute})
	l, err := next.Await(c.timeoutContext(), key)
	if err != nil || l.Epoch() != 2 {
		t.Fatalf("Await = %v, %v, want epoch 2", l, err)
	}
	data.write(l.Epoch())
	stopped.send("check") // the first command after the process resumes
	stopped.signal(syscall.SIGCONT)
	if first := stopped.line(); !strings.HasPrefix(first, "FENCED lease_") {
		t.Errorf("first check = %q, want FENCED", first)
	}
	if data.write(1) {
		t.Error("the resource accepted a stale token")
	}
	stopped.send("renew")
	if late := stopped.line(); !strings.HasPrefix(late, "LEASE_LOST") && !strings.HasPrefix(late, "FENCED lease_lost, superseded") {
		t.Errorf("late renewal = %q, want a lost lease", late)
	}
	_, err = c.client.Renew(c.timeoutContext(), lease.RenewRequest{Key: key, Owner: "stopped", Epoch: 1, TTL: time.Minute})
	if lease.CodeOf(err) != lease.CodeLost {
		t.Errorf("Renew at the old epoch = %v, want LEASE_LOST", err)
	}
	if err := l.Check(); err != nil {
		t.Errorf("new owner's Check: %v", err)
	}
}
