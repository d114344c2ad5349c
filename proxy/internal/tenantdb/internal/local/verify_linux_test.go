package local

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// As "cp -p" and "rsync --inplace -t" can.
func TestOverwriteThatKeepsTheTimeIsNoticed(t *testing.T) {
	r := recordExisting(t, 4096, 100_000)
	r.checkpoint()
	before, err := r.copy.database.Stat()
	require.NoError(t, err)
	r.overwrite(r.copy.Path(), 5*4096-8, []byte("a change"))
	polltest.Eventually(t, time.Minute, "the kernel's clock has ticked", func() bool {
		require.NoError(t, os.Chtimes(r.copy.Path(), time.Time{}, before.ModTime()))
		after, err := r.copy.database.Stat()
		return err == nil && changeTime(after) != changeTime(before)
	})
	require.ErrorIs(t, r.copy.Verify(), ErrBypassed)
}
