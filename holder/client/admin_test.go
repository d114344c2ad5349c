package client_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

func (b *backend) Backup(*leasepb.BackupRequest, grpc.ServerStreamingServer[leasepb.BackupResponse]) error {
	b.set(func() { b.calls++ })
	return wire.StatusOf(fmt.Errorf("no leader is known: %w", lease.ErrUnavailable), wire.Leader{}).Err()
}

func TestBackupErrorPrefersServerResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _ := startCluster(t, 2)
		nodes[1].server.Stop()
		c := dial(t, nodes...)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		failed := make(chan error, 1)
		go func() { failed <- c.Backup(ctx, io.Discard) }()
		polltest.Eventually(t, time.Minute, "both nodes were tried", func() bool { return nodes[0].count() > 2 })
		cancel()
		if err := <-failed; err == nil || !strings.Contains(err.Error(), "no leader is known") {
			t.Errorf("Backup = %v, want the server's error that no leader is known", err)
		}
	})
}

func TestBackupEndsWhenClientIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := dialAddrs(t, closedAddr)
		require.NoError(t, c.Close())
		ctx := timeoutContext(t, long)
		require.ErrorIs(t, c.Backup(ctx, nil), lease.ErrUnavailable)
		require.NoError(t, ctx.Err())
	})
}
