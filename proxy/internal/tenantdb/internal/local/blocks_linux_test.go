package local

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// The application's connection has the file mapped, and stays open.
func TestClosedCopyTakesNoSpace(t *testing.T) {
	c := openNew(t)
	app := connect(c.Path())
	defer app.Close()
	_, err := app.Exec("PRAGMA mmap_size = 100000000; CREATE TABLE t AS SELECT randomblob(1000000) AS data")
	require.NoError(t, err)
	_, err = c.Checkpoint(t.Context())
	require.NoError(t, err)
	const read = "SELECT length(hex(data)) FROM t"
	_, err = app.Exec(read)
	require.NoError(t, err)
	kept, err := os.Open(c.Path())
	require.NoError(t, err)
	defer kept.Close()

	require.NoError(t, c.Close())

	info, err := kept.Stat()
	require.NoError(t, err)
	require.Greater(t, info.Size(), int64(1000000))
	require.Less(t, info.Sys().(*syscall.Stat_t).Blocks*512, int64(64<<10))
	_, err = app.Exec(read)
	require.ErrorContains(t, err, "not a database")
}

func TestClosedCopySparesAFileThatIsLinked(t *testing.T) {
	c := openNew(t)
	link := filepath.Join(t.TempDir(), "backup")
	require.NoError(t, os.Link(c.Path(), link))
	require.NoError(t, c.Close())
	content, err := os.ReadFile(link)
	require.NoError(t, err)
	require.Equal(t, "SQLite format 3", string(content[:15]))
}
