package client

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDialEnvironmentPinsAClientWithoutAnID(t *testing.T) {
	t.Setenv("LEASENODE_ENDPOINTS", "127.0.0.1:1")
	t.Setenv("LEASENODE_CLUSTER_ID", "variable")
	for _, test := range []struct {
		options []Option
		want    string
	}{
		{nil, "variable"},
		{[]Option{WithClusterID("")}, "variable"}, // as from a flag that is not set
		{[]Option{WithClusterID("own"), WithFixedEndpoints()}, "own"},
	} {
		c, err := DialEnvironment(test.options...)
		require.NoError(t, err)
		require.Equal(t, test.want, c.conns.pin.current().id)
		require.NoError(t, c.Close())
	}
}
