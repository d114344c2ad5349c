package diskspace

import (
	"io/fs"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// These sizes are those of virtiofs.
func TestSpaceIsCountedInFragments(t *testing.T) {
	s := syscall.Statfs_t{Bsize: 1 << 20, Frsize: 4 << 10, Blocks: 1024, Bfree: 512, Bavail: 256}
	require.Equal(t, Space{Free: 1 << 20, Total: 4 << 20}, spaceOf(&s))
}

func TestSpaceOfADirectory(t *testing.T) {
	space, err := Of(t.TempDir())
	require.NoError(t, err)
	require.Positive(t, space.Free)
	require.GreaterOrEqual(t, space.Total, space.Free)

	_, err = Of(t.TempDir() + "/absent")
	require.ErrorIs(t, err, fs.ErrNotExist)
}
