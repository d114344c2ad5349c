package proctest_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/proctest"
)

func TestBinariesUsesPrebuiltDirectory(t *testing.T) {
	dir := t.TempDir()
	want := filepath.Join(dir, "leasenode")
	require.NoError(t, os.WriteFile(want, nil, 0o700))
	t.Setenv(proctest.DirEnv, dir)
	var binaries proctest.Binaries
	if got := binaries.Leasenode(t); got != want {
		t.Errorf("Leasenode() = %s, want %s", got, want)
	}
	require.NoError(t, binaries.Remove())
	if _, err := os.Stat(want); err != nil {
		t.Error("Remove() deleted a prebuilt binary:", err)
	}
}

func TestBinariesBuildsOnceAndCleansUp(t *testing.T) {
	t.Setenv(proctest.DirEnv, "")
	var binaries proctest.Binaries
	path := binaries.Example(t)
	if again := binaries.Example(t); again != path {
		t.Errorf("Example() = %s, then %s, want the same path", path, again)
	}
	if out, err := exec.Command(path, "-h").CombinedOutput(); len(out) == 0 {
		t.Error("the binary printed no usage:", err)
	}
	require.NoError(t, binaries.Remove())
	if _, err := os.Stat(path); !os.IsNotExist(err) {
		t.Error("Remove() left the binary:", err)
	}
}
