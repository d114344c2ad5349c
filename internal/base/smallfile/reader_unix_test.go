//go:build unix

package smallfile_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/smallfile"
)

// pathsTo returns several ways to reach target.
func pathsTo(t *testing.T, target string) map[string]string {
	dir := t.TempDir()
	link := func(target, name string) string {
		path := filepath.Join(dir, name)
		require.NoError(t, os.Symlink(target, path))
		return path
	}
	return map[string]string{
		"directly":         target,
		"link":             link(target, "link"),
		"link to a link":   link("link", "second"),
		"linked directory": filepath.Join(link(filepath.Dir(target), "..data"), filepath.Base(target)),
		"Kubernetes":       link(filepath.Join("..data", filepath.Base(target)), "key"),
	}
}

// Neither the length nor the time of a file shows whether it has changed.
func TestReaderSeesEveryChangeOfAFile(t *testing.T) {
	const limit = 1 << 10
	file := filepath.Join(t.TempDir(), "file")
	for name, path := range pathsTo(t, file) {
		var r smallfile.Reader
		full := strings.Repeat("x", limit)
		for i, content := range []string{"old", "new", "newer", "new", "", full, full + "x", "last"} {
			if i%2 == 0 { // otherwise it is written in place
				require.NoError(t, os.RemoveAll(file))
				_, err := r.ReadUpTo(path, limit)
				require.ErrorIs(t, err, os.ErrNotExist, name)
			}
			require.NoError(t, os.WriteFile(file, []byte(content), 0o600))
			require.NoError(t, os.Chtimes(file, time.Time{}, time.Unix(1, 0)))
			got, err := r.ReadUpTo(path, limit)
			if len(content) > limit {
				require.ErrorIs(t, err, smallfile.ErrRejected, name)
				continue
			}
			require.NoError(t, err, name)
			require.Equal(t, content, string(got), name)
		}
	}
}

func TestIsStreamFollowsLinks(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	for target, want := range map[string]bool{file: false, file + ".absent": false, t.TempDir(): false, os.DevNull: true} {
		for name, path := range pathsTo(t, target) {
			require.Equal(t, want, smallfile.IsStream(path), "%s: %s", target, name)
		}
	}
}

// A second read would find the pipe empty, or only the rest of a rejected content.
func TestReaderRepeatsTheResultOfAStream(t *testing.T) {
	const limit = 1 << 10
	for _, size := range []int{1, limit, limit + 1, limit + 9} {
		in, out, err := os.Pipe()
		require.NoError(t, err)
		defer in.Close()
		_, err = out.Write(make([]byte, size))
		require.NoError(t, err)
		require.NoError(t, out.Close())

		var r smallfile.Reader
		for range 2 {
			got, err := r.ReadUpTo(fmt.Sprint("/dev/fd/", in.Fd()), limit)
			if size > limit {
				require.ErrorIs(t, err, smallfile.ErrRejected, "%d bytes", size)
				continue
			}
			require.NoError(t, err)
			require.Len(t, got, size)
		}
	}
}
