package proxy

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
)

func TestGateClosesAsSoonAsTheApplicationIsGone(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel() // a call that would wait fails
	g := gate{in: &instance{app: startApplication(&Config{}), alive: t.Context()}}
	require.NoError(t, g.wait(ended))
	g.in.app.leave() // the cancellation has not reached alive yet
	_, err := g.BatchRelease(ended, nil)
	require.ErrorIs(t, err, lease.ErrUnavailable)
	_, err = g.RenewSession(ended, lease.RenewSessionRequest{})
	require.ErrorIs(t, err, lease.ErrUnavailable)
}
