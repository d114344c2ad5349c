// Package memdir gives a test a directory in memory, where an fsync takes no time, whatever other
// tests do to the disk.
//
// It is for tests only.
package memdir

import (
	"os"
	"testing"
)

// New returns an empty directory that is removed when the test ends. It is in memory if the system
// has such a file system with room in it, and else that of [testing.T.TempDir].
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
