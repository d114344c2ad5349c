//go:build unix

package api

import (
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

func TestHandshakeIsSkippedIfTheClientHasHungUp(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	client, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	accepted, err := listener.Accept()
	require.NoError(t, err)
	defer accepted.Close()

	require.False(t, connlimit.HungUp(accepted))
	require.NoError(t, client.Close())
	polltest.Eventually(t, polltest.Limit(), "the close arrives", func() bool { return connlimit.HungUp(accepted) })

	// A handshake would panic, because there are no transport credentials.
	creds := connCredentials{limiters: admission.NewFlowLimiters(admission.NewThrottledCalls())}
	_, _, err = creds.ServerHandshake(accepted)
	require.ErrorIs(t, err, io.EOF)
}
