//go:build unix

package tenantdb

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLinkIsNotCreatedWithoutTheLease(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		held := newSerialService(t).acquire(acme)
		require.NoError(t, held.Release(t.Context()))
		dir := t.TempDir()
		require.Error(t, link{path: filepath.Join(dir, "app.db"), target: "former"}.create(held))
		entries, _ := os.ReadDir(dir)
		require.Empty(t, entries)
	})
}
