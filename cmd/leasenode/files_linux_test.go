package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
)

func TestPipesAreReadOnce(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, certs.CreateCA(dir, time.Now()))
	cert, err := os.ReadFile(filepath.Join(dir, certs.CAFile))
	require.NoError(t, err)
	key, err := os.ReadFile(filepath.Join(dir, certs.CAKeyFile))
	require.NoError(t, err)
	pipe := func(content string) (path string) {
		r, w, err := os.Pipe()
		require.NoError(t, err)
		t.Cleanup(func() { _ = r.Close() })
		_, err = w.WriteString(content)
		require.NoError(t, err)
		require.NoError(t, w.Close())
		return fmt.Sprintf("/dev/fd/%d", r.Fd())
	}
	pem, token := pipe(string(cert)+string(key)), pipe("secret")
	results := make(chan error, 2)
	run(t.Context(), process{
		name: "leasenode", stdout: io.Discard, stderr: io.Discard,
		args: []string{
			"health", "--endpoints", "a:1,b:1", "--tls-cert", pem, "--tls-key", pem, "--tls-ca", pem, "--token-file", token,
		},
		dial: func(endpoints []string, options ...client.Option) (clusterClient, error) {
			c, err := dialWithoutNetwork(endpoints, options...)
			results <- err
			return c, err
		},
	})
	require.Len(t, results, 2)
	require.NoError(t, <-results)
	require.NoError(t, <-results)
}
