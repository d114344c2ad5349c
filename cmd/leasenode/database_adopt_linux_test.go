package main

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

func (s *notesService) succeed(args ...string) outcome {
	s.t.Helper()
	result := s.run(args...)
	require.Equal(s.t, exitOK, result.code, result.stderr)
	return result
}

// withStore returns the pairing of the service's cluster with another store.
func (s notesService) withStore(store string) *notesService {
	s.store = store
	return &s
}

func (s *notesService) withCopyOfStore() *notesService {
	dir := s.t.TempDir()
	require.NoError(s.t, os.CopyFS(dir, os.DirFS(s.store)))
	return s.withStore(dir)
}

func (s notesService) withNewCluster() *notesService {
	s.cluster = startNode(s.t)
	return &s
}

func (s *notesService) withRestoredCluster() *notesService {
	backup := filepath.Join(s.t.TempDir(), "saved.backup")
	s.succeed("backup", "save", backup)
	restored := s.withNewCluster()
	restored.succeed("backup", "restore", backup, "--no-holders-left")
	return restored
}

// contents describes the files of a store, without the tenant that is being written to.
func (s *notesService) contents() (files []string) {
	_ = filepath.Walk(s.store, func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() && !strings.Contains(path, "/t-busy-") {
			files = append(files, fmt.Sprint(path, info.Size(), info.ModTime()))
		}
		return nil
	})
	return files
}

func TestWrongPairingsExitWithTheRemedyAndChangeNothing(t *testing.T) {
	testsize.Full(t, "the leases of the commands have a fixed TTL")
	live := newNotesService(t)
	p := live.startProxy()
	require.Equal(t, "200 a", p.note("a"))
	require.Equal(t, "200 a", p.get(p.url+"/t/busy/notes?a"))
	file := filepath.Join(t.TempDir(), "k.db")
	require.Equal(t, exitOK, live.export(file).code)
	pairings := map[string]*notesService{
		"it is a copy of":         live.withCopyOfStore(),
		"it is empty":             live.withStore(filepath.Join(t.TempDir(), "absent")),
		"it is bound to cluster":  live.withNewCluster(),
		"is a restored backup of": live.withRestoredCluster(),
	}
	liveBefore := live.contents()

	var client sync.WaitGroup
	finished := make(chan struct{})
	stopClient := sync.OnceFunc(func() {
		close(finished)
		client.Wait()
	})
	defer stopClient()
	client.Go(func() {
		for {
			assert.Regexp(t, "^200 ", p.get(p.url+"/t/busy/notes?b"))
			select {
			case <-finished:
				return
			default:
			}
		}
	})

	proxyCommand := []string{
		"proxy", "--service", "tenants", "--key", "/{key}/", "--listen", porttest.Addrs(t, 1)[0], "--upstream", "127.0.0.1:1",
	}
	for reason, wrong := range pairings {
		before := wrong.contents()
		for _, command := range [][]string{
			slices.Clone(proxyCommand),
			{"database", "import", "tenants/k", file},
		} {
			result := wrong.run(append(command, "--sqlite", wrong.store)...)
			require.Equal(t, exitFailed, result.code, command)
			require.Contains(t, result.stderr, reason)
			require.Contains(t, result.stderr, `run "leasenode database adopt tenants --sqlite `+wrong.store)
		}

		result := wrong.exec("k", "true")
		require.Equal(t, exitFailed, result.code)
		require.Regexp(t, "(correct|Check) --sqlite", result.stderr)

		result = wrong.run("database", "adopt", "tenants", "--sqlite", wrong.store)
		require.Equal(t, exitFailed, result.code)
		require.Contains(t, result.stderr, "nothing was changed")

		// An export reads any store that exists.
		result = wrong.export(filepath.Join(t.TempDir(), "k.db"))
		require.Equal(t, len(before) == 0, strings.Contains(result.stderr, "correct --sqlite"))
		require.Equal(t, len(before) > 0, result.code == exitOK)

		if wrong.cluster != live.cluster {
			wrong.forgetInCluster()
		}
		require.Equal(t, before, wrong.contents())
	}
	result := live.run(proxyCommand...)
	require.Equal(t, exitFailed, result.code)
	require.Contains(t, result.stderr, "add --sqlite")

	stopClient()
	require.Equal(t, liveBefore, live.contents())
	require.Equal(t, "200 a", p.note(""))
	require.EqualValues(t, 1, p.lease("k").Record.Epoch)
}

// forgetInCluster forgets k, which may never have been used in this cluster.
func (s *notesService) forgetInCluster() {
	s.useKey("tenants/k")
	s.succeed("forget", "tenants/k", "--evict")
}

func (s *notesService) useKey(key string) {
	result := launch(s.t, "lock", "--endpoints", s.cluster.Endpoints()[0], key, "--", "true").finish(s.t)
	require.Equal(s.t, exitOK, result.code, result.stderr)
}

func (s *notesService) export(file string) outcome {
	return launch(s.t, "database", "export", "tenants/k", file, "--sqlite", s.store).finish(s.t)
}

// The former proxy keeps running throughout. The tenant "erased" was forgotten, and then began again.
func TestAdoptRebindsAndDeposesTheFormerProxies(t *testing.T) {
	testsize.Full(t, "the leases of the commands have a fixed TTL")
	for name, test := range map[string]struct {
		change func(*notesService) *notesService
		plan   string
	}{
		"moved store":      {(*notesService).withCopyOfStore, "has no other data"},
		"restored cluster": {(*notesService).withRestoredCluster, "It deposes cluster"},
		"new cluster": {func(s *notesService) *notesService {
			next := s.withNewCluster()
			next.forgetInCluster()
			return next
		}, `"forget" of tenants/k does not apply`},
	} {
		t.Run(name, func(t *testing.T) {
			s := newNotesService(t)
			for range 5 { // so that a new cluster's epochs are lower
				s.useKey("tenants/k")
			}
			former := s.startProxy()
			require.Equal(t, "200 a", former.note("a"))
			s.useKey("tenants/erased")
			s.succeed("forget", "tenants/erased", "--evict")
			require.Equal(t, "200 again", former.get(former.url+"/t/erased/notes?again"))

			next := test.change(s)
			result := next.succeed("database", "adopt", "tenants", "--sqlite", next.store, "--yes")
			require.Contains(t, result.stderr, test.plan)
			require.Contains(t, result.stdout, "is now bound")
			require.NotRegexp(t, "^200 ", former.note("lost"))
			result = former.finish(t)
			require.Equal(t, exitFailed, result.code)
			require.Contains(t, result.stderr, "database adopt")

			p := next.startProxy("--ttl", "10s")
			require.Equal(t, "200 ab", p.note("b"))
			require.Equal(t, "200 again", p.get(p.url+"/t/erased/notes"))
			result = s.export(filepath.Join(t.TempDir(), "k.db"))
			require.Equal(t, next.store != s.store, strings.Contains(result.stderr, "add --at"), result.stderr)
			require.Equal(t, next.store == s.store, result.code == exitOK)
			require.Contains(t, next.succeed("database", "adopt", "tenants", "--sqlite", next.store).stdout, "is already bound")

			// Retiring unused keys keeps the binding, and a forget reaches the data from before the adoption.
			next.run("retire", "--prefix", "tenants/sqlite/")
			require.Contains(t, next.run("database", "adopt", "tenants", "--sqlite", t.TempDir()).stderr, "MORE DATA")
			next.succeed("forget", "tenants/k", "--evict")
			p.await("the data is erased", func() bool {
				dirs, _ := filepath.Glob(next.store + "/tenants/t-k-*")
				return len(dirs) == 0
			})
		})
	}
}

func TestAdoptWarnsIfItCannotMarkTheFormerStore(t *testing.T) {
	testsize.Full(t, "the leases of the commands have a fixed TTL")
	s := newNotesService(t)
	p := s.startProxy()
	require.Equal(t, "200 a", p.note("a"))
	p.terminate(t)
	next := s.withCopyOfStore()
	require.NoError(t, os.RemoveAll(s.store))
	result := next.succeed("database", "adopt", "tenants", "--sqlite", next.store, "--yes")
	require.Contains(t, result.stderr, "warning: "+s.store+" is not marked as replaced")
}

func TestAdoptAsksForConfirmation(t *testing.T) {
	for answer, want := range map[string]bool{"yes\n": true, "yes": true, "y\n": false, "\n": false, "": false} {
		a := &app{stdin: strings.NewReader(answer), stderr: t.Output()}
		require.Equal(t, want, a.askToConfirm(t.Context()), answer)
	}
}

func TestCommandsWorkIfTheClusterAllowsOnlyShortLeases(t *testing.T) {
	testsize.Full(t, "waits for an adoption, and needs renewals to be on time")
	s := newNotesService(t)
	s.succeed("settings", "set", "max-ttl-ms=8s")
	p := s.startProxy("--ttl", "8s")
	require.Equal(t, "200 a", p.note("a"))
	file := filepath.Join(t.TempDir(), "k.db")
	require.Equal(t, exitOK, s.export(file).code)
	result := s.exec("k", readDatabase())
	require.Equal(t, exitOK, result.code, result.stderr)
	require.Equal(t, "200 ab", p.note("b"))
	s.succeed("database", "import", "tenants/k", file, "--sqlite", s.store)
	require.Equal(t, "200 ac", p.note("c"))
	s.succeed("forget", "tenants/k", "--evict")
	s.succeed("database", "adopt", "tenants", "--sqlite", t.TempDir(), "--yes")
}
