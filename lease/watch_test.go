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
