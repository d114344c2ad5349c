package storage_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// otherKind returns the other kind of log than kindOf.
func otherKind(t *testing.T) storage.LogKind {
	if kindOf(t) == storage.LogWAL {
		return storage.LogBolt
	}
	return storage.LogWAL
}

// checkUnchanged fails the test if dir has other files than it had, or other content.
func checkUnchanged(t *testing.T, dir string, had map[string]string) {
	t.Helper()
	has := tree(t, dir)
	if len(has) != len(had) {
		t.Errorf("there were %d files and are %d", len(had), len(has))
	}
	for path, content := range had {
		if has[path] != content {
			t.Errorf("%s was changed", path)
		}
	}
}

func isCorrupt(err error) bool {
	_, ok := errors.AsType[*storage.CorruptError](err)
	return ok
}

func TestALogOfTheOtherKindIsRejected(t *testing.T) { onEach(t, testALogOfTheOtherKindIsRejected) }

func testALogOfTheOtherKindIsRejected(t *testing.T) {
	o := newOriginal(t)
	had := tree(t, o.dir)
	cfg := config(t, o.dir)
	cfg.Log, cfg.Initialized = otherKind(t), true
	_, err := storage.Open(cfg)
	rejected, ok := errors.AsType[*storage.KindError](err)
	if !ok || rejected.Kind != kindOf(t) || rejected.Wanted != otherKind(t) || filepath.Dir(rejected.Path) != o.dir || !strings.Contains(err.Error(), "use --log-store "+string(kindOf(t))) {
		t.Fatalf("%v", err)
	}
	checkUnchanged(t, o.dir, had)
	for _, wanted := range []storage.LogKind{"", kindOf(t)} {
		cfg := config(t, o.dir)
		cfg.Log, cfg.Initialized = wanted, true
		s := open(t, cfg)
		checkLog(t, s.Logs, o.log)
		closeStores(t, s)
	}
}

func TestTwoLogsAreRejected(t *testing.T) { onEach(t, testTwoLogsAreRejected) }

func testTwoLogsAreRejected(t *testing.T) {
	o := newOriginal(t)
	other := config(t, t.TempDir())
	other.Log = otherKind(t)
	closeStores(t, open(t, other))
	path, _, err := storage.FindLog(other.Dir)
	must(t, err)
	must(t, os.Rename(path, filepath.Join(o.dir, filepath.Base(path))))
	had := tree(t, o.dir)
	for _, wanted := range append(storage.LogKinds(), "") {
		cfg := config(t, o.dir)
		cfg.Log = wanted
		if _, err := storage.Open(cfg); !isCorrupt(err) {
			t.Errorf("as %q: %v", wanted, err)
		}
	}
	checkUnchanged(t, o.dir, had)
}

// An incomplete log that a crash has left is created again.
func TestALogThatWasNotFinishedIsMadeAgain(t *testing.T) {
	onEach(t, testALogThatWasNotFinishedIsMadeAgain)
}

func testALogThatWasNotFinishedIsMadeAgain(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, storage.LogFile+".new"), []byte("half"), 0o600))
	must(t, os.MkdirAll(filepath.Join(dir, storage.WALDir+".new", "00000001.seg"), 0o700))
	s := open(t, config(t, dir))
	must(t, s.Logs.StoreLogs(entries(1, 3, 1)))
	closeStores(t, s)
	for _, name := range []string{storage.LogFile, storage.WALDir} {
		if _, err := os.Lstat(filepath.Join(dir, name+".new")); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s.new is still there: %v", name, err)
		}
	}
	checkLog(t, open(t, config(t, dir)).Logs, entries(1, 3, 1))
}

func TestKindsOfLogs(t *testing.T) {
	cfg := config(t, t.TempDir())
	cfg.Log = "paper"
	if _, err := storage.Open(cfg); err == nil {
		t.Error("a kind that is not known is taken")
	}
	cfg.Log = ""
	s := open(t, cfg)
	must(t, s.Logs.StoreLogs([]*raft.Log{entry(1, 1)}))
	closeStores(t, s)
	if _, kind, err := storage.FindLog(cfg.Dir); kind != storage.LogBolt || err != nil {
		t.Errorf("without a word it is kept in %q, %v", kind, err)
	}
	if _, _, err := storage.FindLog(t.TempDir()); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("an empty directory: %v", err)
	}
	for _, kind := range storage.LogKinds() {
		missing := config(t, t.TempDir())
		missing.Initialized, missing.Log = true, kind
		if _, err := storage.Open(missing); !isCorrupt(err) {
			t.Errorf("a log that is missing: %v", err)
		}
	}
}
