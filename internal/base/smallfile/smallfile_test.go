package smallfile_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/smallfile"
)

func TestReadToken(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	_, err := smallfile.ReadToken(path)
	require.ErrorIs(t, err, fs.ErrNotExist)

	longest := strings.Repeat("x", smallfile.MaxTokenBytes)
	for content, want := range map[string]string{"\ufeffa": "a", " a b\r\n\n": "a b", "": "", longest: longest} {
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		token, err := smallfile.ReadToken(path)
		require.NoError(t, err)
		require.Equal(t, want, token)
	}
	for _, content := range []string{"a\nb", "a\rb", "a\x00", "a\x7f", "a\tb", longest + "x"} {
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		_, err := smallfile.ReadToken(path)
		require.ErrorIs(t, err, smallfile.ErrRejected)
		require.ErrorContains(t, err, path)
	}
}
