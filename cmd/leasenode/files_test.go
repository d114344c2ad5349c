package main

import (
	"bytes"
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
)

func TestBadFileIsAnErrorThatNamesIt(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, certs.CreateCA(dir, time.Now()))
	ca, bad := filepath.Join(dir, certs.CAFile), filepath.Join(dir, "bad")
	withToken := []string{"get", "k", "--tls-ca", ca, "--token-file", bad}
	for _, test := range []struct {
		args          []string
		content, want string
	}{
		{withToken, "s3cret\nmore\n", "one line"},
		{withToken, "s3cret\x00", "UTF-8"},
		{withToken, strings.Repeat("x", 16<<10+1), "16 KiB"},
		{withToken, "\n", "empty"},
		{[]string{"status", "--tls-ca", ca, "--token-file", bad + ".missing"}, "", "load client token"},
		{[]string{"get", "k", "--timeout", "1s", "--tls-ca", ca, "--token-file", bad + "/x"}, "", "load client token"},
		{[]string{"get", "k", "--tls-ca", bad, "--tls-cert", bad, "--tls-key", bad}, strings.Repeat("x", 4<<20+1), "4 MiB"},
		{[]string{"get", "k", "--tls-ca", ca, "--tls-cert", ca, "--tls-key", bad}, strings.Repeat("x", 4<<20+1), "4 MiB"},
		{[]string{"policy", "check", bad}, strings.Repeat("#", 1<<20+1), "1 MiB"},
	} {
		require.NoError(t, os.WriteFile(bad, []byte(test.content), 0o600))
		var stdout, stderr bytes.Buffer
		code := run(t.Context(), process{
			name: "leasenode", args: test.args, stdout: &stdout, stderr: &stderr, dial: dialWithoutNetwork,
		})
		require.NotContains(t, []int{exitOK, exitUnavailable}, code, stderr.String())
		require.Contains(t, stderr.String(), bad)
		require.Contains(t, stderr.String(), test.want)
		require.NotContains(t, stderr.String(), "s3cret")
	}
}

// dialWithoutNetwork returns a real client, whose connections are refused.
func dialWithoutNetwork(endpoints []string, options ...client.Option) (clusterClient, error) {
	refuse := func(context.Context, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }
	return dialCluster(endpoints, append(options, client.WithDialer(refuse))...)
}
