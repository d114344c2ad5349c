package proccluster_test

import (
	"context"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/lease"
)

func TestAwaitCancelsCheckWhenProcessExits(t *testing.T) {
	c := proccluster.Cluster{nil, startScript(t, "exec sleep 600"), startScript(t, "exit 3")}
	err := c.Await(t.Context(), func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	})
	require.ErrorContains(t, err, "exited: exit status 3")
	require.NoError(t, c.Kill())
	require.False(t, c[1].Running())
}

// initErrors is a client that returns its errors in order.
type initErrors []error

func (e *initErrors) Init(context.Context, lease.InitRequest) (_ lease.InitResult, err error) {
	err, *e = (*e)[0], (*e)[1:]
	return lease.InitResult{}, err
}

func TestInitRetriesOnlyTransientErrors(t *testing.T) {
	var c proccluster.Cluster
	require.NoError(t, c.Init(t.Context(), &initErrors{lease.ErrUnavailable, lease.ErrOutcomeUnknown, nil}))
	require.ErrorIs(t, c.Init(t.Context(), &initErrors{io.EOF, nil}), io.EOF)
}
