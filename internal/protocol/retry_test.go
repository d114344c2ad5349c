package protocol_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

func TestKeepUnknown(t *testing.T) {
	unknown := fmt.Errorf("acquire: %w", lease.ErrOutcomeUnknown)
	for _, c := range []struct {
		earlier, latest error
		want            lease.Code
	}{
		{unknown, lease.ErrUnavailable, lease.CodeOutcomeUnknown},
		{unknown, &lease.ExhaustedError{}, lease.CodeOutcomeUnknown},
		{unknown, &lease.ForbiddenError{}, lease.CodeOutcomeUnknown},
		{unknown, lease.ErrUnauthenticated, lease.CodeOutcomeUnknown},
		{unknown, &lease.InvalidError{Field: "ttl_ms"}, lease.CodeOutcomeUnknown},
		{unknown, &lease.InvalidError{Field: "owner"}, lease.CodeInvalid},
		{unknown, &lease.HeldError{}, lease.CodeHeld},
		{unknown, &lease.LostError{}, lease.CodeLost},
		{unknown, nil, ""},
		{lease.ErrUnavailable, &lease.ExhaustedError{}, lease.CodeExhausted},
		{nil, lease.ErrUnavailable, lease.CodeUnavailable},
	} {
		if got := protocol.KeepUnknown(c.earlier, c.latest); lease.CodeOf(got) != c.want {
			t.Errorf("KeepUnknown(%v, %v) = %v, want code %q", c.earlier, c.latest, got, c.want)
		}
	}

	twice := protocol.KeepUnknown(protocol.KeepUnknown(unknown, lease.ErrUnauthenticated), lease.ErrUnauthenticated)
	if strings.Count(twice.Error(), lease.ErrUnauthenticated.Error()) != 1 || errors.Is(twice, lease.ErrUnauthenticated) {
		t.Errorf("KeepUnknown() after two rejections = %v, want the rejection mentioned once and not wrapped", twice)
	}
}
