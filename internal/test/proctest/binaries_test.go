package proctest_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/leasenode/leasenode/internal/test/proctest"
)

func TestNamed(t *testing.T) {
	dir := t.TempDir()
	want := filepath.Join(dir, "leasenode")
	if err := os.WriteFile(want, nil, 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv(proctest.DirEnv, dir)
	var programs proctest.Binaries
	if got := programs.Leasenode(t); got != want {
		t.Errorf("%s, want %s", got, want)
	}
	if err := programs.Remove(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(want); err != nil {
		t.Error("what others have built was removed:", err)
	}
}

func TestBuilt(t *testing.T) {
	t.Setenv(proctest.DirEnv, "")
	var programs proctest.Binaries
	path := programs.Example(t)
	if again := programs.Example(t); again != path {
		t.Errorf("%s, then %s", path, again)
	}
	if out, err := exec.Command(path, "-h").CombinedOutput(); len(out) == 0 {
		t.Error("it does not run:", err)
	}
	if err := programs.Remove(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(path); !os.IsNotExist(err) {
		t.Error("it was left:", err)
	}
}
