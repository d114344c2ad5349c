package wire_test

import (
	"context"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// An untraced call allocates no context, the latest span wins, and received values are limited in
// size.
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
			t.Errorf("traceparent of %d bytes was received as %q, want %q", len(c.sent), got, c.want)
		}
	}
}
