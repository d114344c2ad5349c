package admission_test

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

func limiter(q *access.IdentityQuota) *admission.Quotas {
	return admission.NewQuotas(func(string) access.IdentityQuota { return *q })
}

// drain returns how many requests are admitted at once, and the first rejection.
func drain(request func() error) (n int, err error) {
	for ; n < 1000; n++ {
		err = request()
		if err != nil {
			break
		}
	}
	return n, err
}

// Each round sends requests until one is rejected, and then waits for the delay that the rejection asks for. A full
// burst must be admitted each time: in the second round, because that delay refills the whole token bucket, and in the
// third, because a changed quota applies immediately.
func TestQuotaLimitsRequestRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := access.IdentityQuota{RequestsPerSecond: 10}
		l := limiter(&q)
		for _, burst := range []int{5, 5, 20} {
			q.Burst = burst
			n, err := drain(func() error { return l.Request("a") })
			if n != q.Burst || l.Request("b") != nil {
				t.Fatalf("admitted %d requests of %d, or none of another identity", n, q.Burst)
			}
			time.Sleep(protocol.RetryAfter(err))
		}
	})
}

// A client waits for a key with a series of overlapping "polls". Rejecting one would cost the client its place in the
// queue, so they do not count toward its quota, here one request per second.
func TestQuotaExemptsOverlappingPolls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := limiter(&access.IdentityQuota{RequestsPerSecond: 1, Burst: 1})
		endPrevious := func() {}
		poll := func() error { // begins a poll, and then ends the previous poll
			done, err := l.Poll(admission.Waiter{Identity: "a"})
			if err == nil {
				endPrevious()
				endPrevious = done
			}
			return err
		}

		// Polls are free at the fastest pace of a real client.
		for range 20 {
			require.NoError(t, poll())
			time.Sleep(protocol.MaxPollFor(lease.MinTTL) * 3 / 4)
		}

		// A burst of polls is not free.
		if n, _ := drain(poll); n > 4 {
			t.Errorf("admitted %d polls at once, want at most 4", n)
		}

		// Nor is a poll that overlaps no other.
		endPrevious()
		time.Sleep(100 * time.Millisecond)
		if poll() == nil {
			t.Error("a poll is free after the waiter has left")
		}
	})
}

// 500 identities each exceed their quota of one watch. The metrics may name 200 of them, plus one label for the
// rest.
func TestQuotaLimitsWatchesAndMetricLabels(t *testing.T) {
	l := limiter(&access.IdentityQuota{Watches: 1})
	registry := prometheus.NewRegistry()
	require.NoError(t, l.Register(registry))
	for i := range 500 {
		identity := strconv.Itoa(i)
		done, _ := l.Watch(identity)
		_, second := l.Watch(identity)
		l.Observe(identity, second)
		done()
		if _, third := l.Watch(identity); protocol.RetryAfter(second) == 0 || third != nil {
			t.Fatalf("Watch over quota = %v, after the first ended = %v, want a retry delay and nil", second, third)
		}
	}
	families, err := registry.Gather()
	if len(families) != 3 {
		t.Fatalf("Gather() = %d families, %v, want 3", len(families), err)
	}
	for _, f := range families {
		if n := len(f.GetMetric()); n > 201 {
			t.Errorf("%s has %d series, want at most 201", f.GetName(), n)
		}
	}
}
