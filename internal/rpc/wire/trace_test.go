package wire_test

import (
	"context"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// TestTraceparents holds that a call which is not traced costs no context, that the latest span
// counts, and that what others send is bounded.
func TestTraceparents(t *testing.T) {
	ctx := t.Context()
	if wire.WithTraceparent(ctx, "") != ctx || wire.WithReceivedTraceparent(ctx, nil) != ctx {
		t.Error("a call that is not traced got another context")
	}
	if got := wire.Traceparent(wire.WithTraceparent(wire.WithTraceparent(ctx, "a"), "b")); got != "b" {
		t.Errorf("sent %q, want b", got)
	}
	for _, c := range []struct{ sent, want string }{{"a", "a"}, {strings.Repeat("a", 128), strings.Repeat("a", 128)}, {strings.Repeat("a", 129), ""}} {
		if got := wire.ReceivedTraceparent(wire.WithReceivedTraceparent(context.Background(), []byte(c.sent))); got != c.want {
			t.Errorf("of %d bytes came %q", len(c.sent), got)
		}
	}
}
