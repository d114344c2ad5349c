package client_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

func TestDialEnvironmentRejectsWhatTheCLIRejects(t *testing.T) {
	for _, c := range []struct{ name, value, want string }{
		{"LEASENODE_ENDPOINTS", " \r\n", "LEASENODE_ENDPOINTS is empty"},
		{"LEASENODE_ENDPOINTS", "a:1 # the first", "has a comment"},
		{"LEASENODE_TLS_CA", "", "LEASENODE_TLS_CA is empty"},
		{"LEASENODE_TLS_CA", `"ca.pem"`, "has quotes"},
		{"\uFEFFLEASENODE_TLS_CA", "ca.pem", "would be ignored"},
		{"LEASENODE_CLUSTER_ID", "abc\r", "CRLF"},
		{"LEASENODE_TLS_CERT", "$CERTS/client.pem", "not expanded"},
		// These reach Dial.
		{"LEASENODE_TOKEN_FILE", "token", "is set without TLS"},
		{"LEASENODE_TLS_KEY", "client.key", "tls-"},
	} {
		t.Run(c.want, func(t *testing.T) {
			t.Setenv("LEASENODE_ENDPOINTS", "127.0.0.1:1")
			t.Setenv(c.name, c.value)
			_, err := client.DialEnvironment()
			require.ErrorContains(t, err, c.want)
			require.Equal(t, lease.CodeInvalid, lease.CodeOf(err))
		})
	}
	_, err := client.DialEnvironment()
	require.ErrorContains(t, err, "LEASENODE_ENDPOINTS is not set")
}

func TestDialEnvironmentYieldsToOptions(t *testing.T) {
	t.Setenv("LEASENODE_ENDPOINTS", "127.0.0.1:1,\r\n127.0.0.1:2\r")
	t.Setenv("LEASENODE_LITERAL", "true")
	t.Setenv("LEASENODE_TOKEN_FILE", "'token'")
	c, err := client.DialEnvironment(client.WithTokenFile(""))
	require.NoError(t, err)
	require.NoError(t, c.Close())
}
