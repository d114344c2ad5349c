package admission_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/test/bubble"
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

// The second round shows that the retry delay refills the whole bucket, and the third that a changed quota
// applies immediately.
func TestQuotaLimitsRequestRate(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		q := access.IdentityQuota{RequestsPerSecond: 10}
		l := limiter(&q)
		for _, q.Burst = range []int{5, 5, 20} {
			n, err := drain(func() error { return l.Request("a") })
			if n != q.Burst || l.Request("b") != nil {
				t.Fatalf("admitted %d requests of %d, or none of another identity", n, q.Burst)
			}
			time.Sleep(lease.RetryAfter(err))
		}
	})
}

// The quota allows one request per second. A waiter polls as fast as a real client ever does, and ends each
// poll after the next has begun. That is free, but a burst of polls is not, nor is a poll after a gap.
func TestQuotaExemptsOverlappingPolls(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		l := limiter(&access.IdentityQuota{RequestsPerSecond: 1, Burst: 1})
		previous := func() {}
		poll := func() error {
			done, err := l.Poll(admission.Waiter{Identity: "a"})
			if err == nil {
				previous()
				previous = done
			}
			return err
		}
		for range 20 {
			require.NoError(t, poll())
			time.Sleep(lease.MaxPollFor(lease.MinTTL) * 3 / 4)
		}
		if n, _ := drain(poll); n > 4 {
			t.Errorf("admitted %d polls at once, want at most 4", n)
		}
		previous()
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
		if _, third := l.Watch(identity); lease.RetryAfter(second) == 0 || third != nil {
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
