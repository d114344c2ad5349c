package main

import (
	"database/sql"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/lease"
)

// mayBeLost lists the files that need not survive a power failure, with the reasons.
var mayBeLost = map[string]string{
	"new/data/state/*":     "each start rebuilds the state file from the snapshot and the log",
	"new/data/lock":        "it is empty, and locked only while the node runs",
	"new/data/node.pid":    "it is of no use once the process is gone",
	"new/data/ballast":     "it only reserves space, and each start creates it if necessary",
	"new/data/last-backup": "it is only the source of a metric",
}

// A killed process loses nothing that it has written, so crash tests cannot notice a missing fsync. This test reads the
// system calls of a node, a backup and a directory store instead. A written file must be synced before it gets its
// name, and so must the directory of every new name.
func TestSyncsCoverEveryFileAndName(t *testing.T) {
	if _, err := exec.LookPath("strace"); err != nil {
		t.Skip("needs strace")
	}
	t.Parallel()
	root, traces := memdir.New(t), t.TempDir()
	addrs := porttest.Addrs(t, 2)
	peer, api := addrs[0], addrs[1]
	run := func(trace string, args ...string) {
		var result outcome
		polltest.Until(waitTimeout, func() bool { // an import can lose its short lease
			result = launchTraced(t, filepath.Join(traces, trace), append(args, "--endpoints", api)...).finish(t)
			return result.code != exitLost && result.code != exitUnavailable
		})
		require.Equal(t, exitOK, result.code, result.stderr)
	}

	node := launchTraced(t, filepath.Join(traces, "node"), "serve", "--id", "n1", "--data-dir", root+"/new/data",
		"--peer-addr", peer, "--api-addr", api, "--cluster", "n1="+peer, "--snapshot-mib", "1")
	polltest.Eventually(t, waitTimeout, "the cluster is initialized", func() bool {
		return launch(t, "init", "--endpoints", api).finish(t).code == exitOK
	})
	acquireUntilFileExists(t, api, root+"/new/data/snapshots/*/meta.sum")
	run("backup", "backup", "save", root+"/saved.backup")
	run("store", "database", "import", "tenants/k", databaseWithTable(t), "--sqlite", root+"/store")
	node.terminate(t)
	require.Equal(t, exitOK, node.finish(t).code)

	files := map[string]*tracedFile{}
	for _, trace := range []string{"node", "backup", "store"} {
		maps.Copy(files, replayTrace(t, filepath.Join(traces, trace)))
	}
	found := checkSynced(t, root, files)
	for _, want := range []string{"/raft.db", "/raft.journal", "/state.bin", "saved.backup", "/leasenode.json", ".ltx"} {
		assert.Contains(t, strings.Join(found, " "), want)
	}
}

// launchTraced runs the test binary as leasenode, so that it includes any mutant, and records its system calls.
func launchTraced(t *testing.T, trace string, args ...string) *program {
	const calls = "write,writev,pwrite64,pwritev,ftruncate,fallocate,copy_file_range,fsync,fdatasync," +
		"openat,mkdirat,?renameat,renameat2"
	return launchWith(t, func(cmd *exec.Cmd) {
		cmd.Path, _ = exec.LookPath("strace")
		cmd.Args = append([]string{
			"strace", "--daemonize", "--follow-forks", "--seccomp-bpf", "--successful-only", "--decode-fds=path",
			"--string-limit=0", "--trace=" + calls, "--output=" + trace, os.Args[0], "leasenode",
		}, args...)
	})
}

// acquireUntilFileExists fills a node's log until a file matches pattern.
func acquireUntilFileExists(t *testing.T, endpoint, pattern string) {
	c, err := client.Dial([]string{endpoint})
	require.NoError(t, err)
	defer c.Close()
	request := lease.AcquireRequest{Owner: "o", TTL: time.Hour, Attributes: map[string]string{"a": strings.Repeat("x", 4000)}}
	keys := 0
	polltest.Eventually(t, waitTimeout, "a file matches "+pattern, func() bool {
		for range 50 {
			keys++
			request.Key = fmt.Sprint("k", keys)
			_, err := c.Acquire(t.Context(), request)
			require.NoError(t, err)
		}
		matches, _ := filepath.Glob(pattern)
		return len(matches) > 0
	})
}

func databaseWithTable(t *testing.T) (path string) {
	path = filepath.Join(t.TempDir(), "k.db")
	db, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	_, err = db.Exec("CREATE TABLE notes (text)")
	require.NoError(t, err)
	require.NoError(t, db.Close())
	return path
}

// tracedFile is what a trace shows of a file or directory that the process has created.
type tracedFile struct {
	written         bool
	contentUnsynced bool
	nameUnsynced    bool
	renamedUnsynced bool
}

// replayTrace returns the files that a process has created, by their last paths. A line looks like this:
//
//	71 renameat(AT_FDCWD</tmp>, "/data/a.new", AT_FDCWD</tmp>, "/data/a") = 0
func replayTrace(t *testing.T, trace string) map[string]*tracedFile {
	content, err := os.ReadFile(trace)
	require.NoError(t, err)
	// If another thread has an event during a call, strace may break the line. With --successful-only, the rest is next.
	text := strings.ReplaceAll(string(content), " <unfinished ...>\n", "")
	descriptor, quoted := regexp.MustCompile(`\d<([^>]*)>`), regexp.MustCompile(`"([^"]+)"`)
	files := map[string]*tracedFile{}
	for _, call := range regexp.MustCompile(`(?m)^\d+ +(\w+)\((.*)\) += `).FindAllStringSubmatch(text, -1) {
		name, args := call[1], call[2]
		open, paths := descriptor.FindAllStringSubmatch(args, -1), quoted.FindAllStringSubmatch(args, -1)
		switch name {
		case "openat", "mkdirat":
			creates := name == "mkdirat" || strings.Contains(args, "O_CREAT")
			if creates && files[paths[0][1]] == nil {
				files[paths[0][1]] = &tracedFile{nameUnsynced: true}
			}
		case "renameat", "renameat2":
			replayRename(files, paths[0][1], paths[1][1])
		case "fsync", "fdatasync":
			replaySync(files, open[0][1])
		default: // a write, whose last descriptor is its destination
			if f := files[open[len(open)-1][1]]; f != nil {
				f.written, f.contentUnsynced = true, true
			}
		}
	}
	return files
}

func replayRename(files map[string]*tracedFile, from, to string) {
	for path, f := range maps.Clone(files) {
		if path != from && !strings.HasPrefix(path, from+"/") {
			continue
		}
		delete(files, path)
		files[to+strings.TrimPrefix(path, from)] = f
		f.renamedUnsynced = f.renamedUnsynced || f.contentUnsynced
		f.nameUnsynced = f.nameUnsynced || path == from
	}
}

func replaySync(files map[string]*tracedFile, synced string) {
	for path, f := range files {
		f.contentUnsynced = f.contentUnsynced && path != synced
		f.nameUnsynced = f.nameUnsynced && filepath.Dir(path) != synced
	}
}

// checkSynced checks everything under root, apart from [mayBeLost], and returns what it has checked.
func checkSynced(t *testing.T, root string, files map[string]*tracedFile) (checked []string) {
	err := fs.WalkDir(os.DirFS(root), ".", func(name string, entry fs.DirEntry, err error) error {
		isExempt := slices.ContainsFunc(slices.Collect(maps.Keys(mayBeLost)), func(pattern string) bool {
			matches, _ := filepath.Match(pattern, name)
			return matches
		})
		if err != nil || name == "." || isExempt {
			return err
		}
		info, err := entry.Info()
		require.NoError(t, err)
		f := files[filepath.Join(root, name)]
		require.NotNil(t, f, "the traces do not show the creation of %s", name)
		require.True(t, f.written || info.IsDir() || info.Size() == 0, "the traces show no write to %s", name)
		assert.False(t, f.renamedUnsynced, "%s got its name before it was synced", name)
		assert.False(t, f.contentUnsynced, "%s was not synced", name)
		assert.False(t, f.nameUnsynced, "the directory of %s was not synced", name)
		checked = append(checked, name)
		return nil
	})
	require.NoError(t, err)
	return checked
}
