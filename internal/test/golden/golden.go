// Package golden pins the bytes of released formats.
//
// A test that encodes a value and decodes it again cannot notice a renamed field, because both sides change together.
// A released binary would silently read zero for it.
package golden

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// Equal fails the test unless the file testdata/golden/NAME has exactly the bytes got.
//
// It never changes a file. If there is none, it creates it, and fails once. Give a new field or version a new file.
func Equal(t testing.TB, name string, got []byte) {
	t.Helper()
	path := filepath.Join("testdata", "golden", name)
	want, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, got, 0o644))
		t.Errorf("created %s; review and commit it", path)
		return
	}
	require.NoError(t, err)
	require.Equal(t, string(want), string(got), "released binaries write and expect %s", path)
}
