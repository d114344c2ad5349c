package tlsfiles_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
)

// A source normally reads a file again only if its size or modification time changes. After a failed read, it must keep
// retrying, because a repair may change neither. Meanwhile it is "stale", and keeps the previous certificates.
func TestFailedReloadIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		now := time.Now()
		ca := filepath.Join(dir, certs.CAFile)
		require.NoError(t, certs.CreateCA(dir, now))
		valid, err := os.ReadFile(ca)
		require.NoError(t, err)
		write := func(text []byte) {
			require.NoError(t, errors.Join(os.WriteFile(ca, text, 0o600), os.Chtimes(ca, now, now)))
		}
		write(valid)
		failures := 0
		source, err := tlsfiles.Open(tlsfiles.Files{CA: ca}, func(error) { failures++ })
		require.NoError(t, err)
		first := source.Client().RootCAs

		// Damage the file without changing its size, and force a read.
		write(make([]byte, len(valid)))
		source.Reload()
		time.Sleep(time.Second)
		if source.Client().RootCAs != first || failures != 1 {
			t.Errorf("an invalid file was used, or reported %d times instead of once", failures)
		}

		// Only a retry can find the repair.
		write(valid)
		time.Sleep(time.Second)
		if source.Client().RootCAs == first || source.Stale() {
			t.Error("the repaired file was not read")
		}

		// A bundle whose second certificate is half written counts as damaged too.
		write(slices.Concat(valid, valid[:len(valid)/2]))
		time.Sleep(time.Second)
		if !source.Stale() {
			t.Error("a truncated bundle was used")
		}
	})
}

func TestReloadNeverUsesPartOfABundle(t *testing.T) {
	ca := filepath.Join(newCA(t), certs.CAFile)
	old, err := os.ReadFile(ca)
	require.NoError(t, err)
	next, err := os.ReadFile(filepath.Join(newCA(t), certs.CAFile))
	require.NoError(t, err)
	source, err := tlsfiles.Open(tlsfiles.Files{CA: ca}, nil)
	require.NoError(t, err)
	want := source.Client().RootCAs.Clone()
	reload := func(prefix string) {
		require.NoError(t, os.WriteFile(ca, slices.Concat([]byte(prefix), old, next), 0o600))
		source.Reload()
	}

	reload("x")
	require.True(t, source.Stale())
	require.True(t, want.Equal(source.Client().RootCAs))

	want.AppendCertsFromPEM(next)
	for _, prefix := range []string{"\ufeff", " "} {
		reload(prefix)
		require.False(t, source.Stale())
		require.True(t, want.Equal(source.Client().RootCAs))
	}
}
