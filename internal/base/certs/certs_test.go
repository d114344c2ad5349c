package certs_test

import (
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/smallfile"
)

func TestRenewalReadsFilesAsOtherToolsSaveThem(t *testing.T) {
	dir, request := t.TempDir(), certs.Request{Name: "a"}
	require.NoError(t, certs.CreateCA(dir, time.Now()))
	require.NoError(t, certs.Issue(dir, request, time.Now()))
	for _, name := range []string{"ca", "a"} {
		certPath, keyPath := certs.Paths(dir, name)
		chain, key, err := smallfile.ReadKeyPair(certPath, keyPath)
		require.NoError(t, err)
		pkcs8, err := x509.MarshalPKCS8PrivateKey(key)
		require.NoError(t, err)
		both := slices.Concat(
			[]byte("\ufeff"), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: pkcs8}),
			[]byte("\ufeff"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: chain[0].Raw}))
		require.NoError(t, os.WriteFile(certPath, both, 0o600))
		require.NoError(t, os.WriteFile(keyPath, both, 0o600))
	}
	require.NoError(t, certs.Issue(dir, request, time.Now()))
	_, _, err := smallfile.ReadKeyPair(certs.Paths(dir, "a"))
	require.NoError(t, err)

	// A wrong CA key is found before any file is written.
	_, otherKey := certs.Paths(dir, "a")
	caKey := filepath.Join(dir, certs.CAKeyFile)
	require.NoError(t, os.Rename(otherKey, caKey))
	require.ErrorContains(t, certs.Issue(dir, request, time.Now()), caKey)
	require.NoFileExists(t, otherKey)
}
