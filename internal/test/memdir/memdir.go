// Package memdir provides in-memory test directories, where fsync is fast regardless of disk load.
package memdir

import (
	"os"
	"testing"
)

// New returns an empty directory that is removed after the test. It falls back to
// [testing.T.TempDir] if no in-memory file system has enough space.
func New(t testing.TB) string {
	t.Helper()
	if root, ok := inMemory(); ok {
		if dir, err := os.MkdirTemp(root, "leasenode"); err == nil {
			t.Cleanup(func() {
				if err := os.RemoveAll(dir); err != nil {
					t.Error(err)
				}
			})
			return dir
		}
	}
	return t.TempDir()
}
