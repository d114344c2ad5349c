package protocol_test

import (
	"testing"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

func TestEventKindRoundTrip(t *testing.T) {
	for k := lease.Acquired; k <= lease.Restored; k++ {
		if got, ok := protocol.ParseEventKind(k.String()); !ok || got != k {
			t.Errorf("ParseEventKind(%v) = %v, want the same kind", k, got)
		}
	}

	for _, name := range []string{"", "acquire", "event(0)", "event(9)"} {
		if _, ok := protocol.ParseEventKind(name); ok {
			t.Errorf("ParseEventKind(%q) succeeded, want a failure", name)
		}
	}

	for op, want := range map[lease.Op]lease.EventKind{
		lease.OpAcquire: lease.Acquired,
		lease.OpRenew:   lease.Renewed,
		lease.OpRelease: lease.Released,
		lease.OpForget:  lease.Forgotten,
	} {
		if got := protocol.EventKindOf(op); got != want {
			t.Errorf("EventKindOf(%v) = %v, want %v", op, got, want)
		}
	}
}
