package lease_test

import (
	"strings"
	"testing"

	"github.com/leasenode/leasenode/lease"
)

func TestPositionRoundTrip(t *testing.T) {
	for _, p := range []lease.Position{
		{ClusterID: "c"},
		{ClusterID: "c:1", Index: 42},
		{ClusterID: strings.Repeat("f", 64), Index: 1<<64 - 1},
	} {
		if got, err := lease.ParsePosition(p.String()); err != nil || got != p {
			t.Errorf("ParsePosition(%v) = %v, %v; want the same position", p, got, err)
		}
	}
	for _, s := range []string{"", ":", ":1", "c", "c:", "c:-1", "c:1x", "c:18446744073709551616"} {
		if _, err := lease.ParsePosition(s); lease.CodeOf(err) != lease.CodeInvalid {
			t.Errorf("ParsePosition(%q) = %v, want INVALID", s, err)
		}
	}
}

func TestEventKindRoundTrip(t *testing.T) {
	for k := lease.Acquired; k <= lease.Restored; k++ {
		if got, ok := lease.ParseEventKind(k.String()); !ok || got != k {
			t.Errorf("ParseEventKind(%v) = %v, want the same kind", k, got)
		}
	}

	for _, name := range []string{"", "acquire", "event(0)", "event(9)"} {
		if _, ok := lease.ParseEventKind(name); ok {
			t.Errorf("ParseEventKind(%q) succeeded, want a failure", name)
		}
	}

	for op, want := range map[lease.Op]lease.EventKind{
		lease.OpAcquire: lease.Acquired,
		lease.OpRenew:   lease.Renewed,
		lease.OpRelease: lease.Released,
		lease.OpForget:  lease.Forgotten,
	} {
		if got := lease.EventKindOf(op); got != want {
			t.Errorf("EventKindOf(%v) = %v, want %v", op, got, want)
		}
	}
}

func TestWatchRequestValidate(t *testing.T) {
	for _, r := range []lease.WatchRequest{{}, {Key: "k"}, {Prefix: "p"}} {
		if err := r.Validate(); err != nil {
			t.Errorf("Validate(%+v) = %v, want nil", r, err)
		}
	}
	for _, r := range []lease.WatchRequest{
		{Key: "\x00"},
		{Key: "k", Prefix: "k"},
		{Prefix: strings.Repeat("p", lease.MaxKeyBytes+1)},
	} {
		if lease.CodeOf(r.Validate()) != lease.CodeInvalid {
			t.Errorf("Validate(%+v) did not return INVALID", r)
		}
	}
}
