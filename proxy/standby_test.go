//go:build unix

package proxy_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

func pass(_ context.Context, call storeCall) error {
	call.apply()
	return nil
}

func (r *notesReplica) standbyFails() bool {
	return strings.Contains(r.get(":81/metrics"), "\nleasenode_proxy_sqlite_standby_failing 1")
}

// startLeader returns a leader that has stored the note "a".
func (s *notesService) startLeader() *notesReplica {
	s.runOnLeader(s.migration(taking(0)))
	leader := s.start()
	leader.read("main")
	require.True(s, leader.do(s.Context(), noteRequest{key: "main", style: plain, note: "a"}).succeeded)
	return leader
}

func TestStandbyTakesOverWithoutADownload(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		leader := s.startLeader()
		standby := s.start()
		require.True(s, standby.do(s.Context(), noteRequest{key: "main", style: plain, note: "b"}).succeeded)
		time.Sleep(time.Minute)

		requests := standby.objects.inject("", pass)
		time.Sleep(10 * time.Minute)
		require.LessOrEqual(s, requests(), 10*15)

		downloads := standby.objects.inject("get data/", pass)
		leader.loseHost()
		require.Equal(s, []string{"a", "b"}, standby.read("main"))
		require.True(s, standby.do(s.Context(), noteRequest{key: "main", style: plain, note: "c"}).succeeded)
		require.Zero(s, downloads())
	})
}

func TestStandbyThatCannotKeepItsCopySaysSoAndTakesOver(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		leader := s.startLeader()
		standby := s.start()
		heal := standby.objects.inject("get data/", reject)
		require.True(s, leader.do(s.Context(), noteRequest{key: "main", style: plain, note: "b"}).succeeded)
		s.await("the metric shows the failure", standby.standbyFails)
		require.Regexp(s, "cannot keep a copy of the database.*the store is unavailable", standby.log.String())

		heal()
		leader.loseHost()
		require.Equal(s, []string{"a", "b"}, standby.read("main"))
		s.await("the failure is over", func() bool { return !standby.standbyFails() })
	})
}

func TestOwnerStoresVanishedFilesWithinAnHour(t *testing.T) {
	testsize.Full(t, "simulates two hours")
	simulateNotes(t, func(s *notesService) {
		s.startLeader()
		for range 2 {
			s.objects.mu.Lock()
			maps.DeleteFunc(s.objects.objects, func(name string, _ storedObject) bool { return strings.HasSuffix(name, ".ltx") })
			s.objects.mu.Unlock()
			time.Sleep(time.Hour + time.Second)
			require.Positive(s, s.objects.files())
		}
	})
}

// standbyFaults change the database or a standby's copy behind its back. The leaders that follow show the result.
func standbyFaults() []seededFault {
	return []seededFault{
		{"import", editing(importNote)},
		{"standby's disk full", nemesis.fillStandbyDisk},
		{"standby's copy damaged", nemesis.damageStandbys},
		{"merge", func(n nemesis, r *notesReplica, key string) bool {
			for i := range 40 {
				note := fmt.Sprint("merged.", n.random.Uint64(), ".", i)
				if !r.do(n.Context(), noteRequest{key: key, style: plain, note: note}).succeeded {
					return false
				}
				time.Sleep(upTo(n.random, 300*time.Millisecond))
			}
			return n.crashRun()
		}},
	}
}

func (n nemesis) fillStandbyDisk(leader *notesReplica, _ string) bool {
	standby := n.anyReplica(n.random)
	if standby == leader {
		return false
	}
	standby.disk.limit.Store(&diskLimit{dir: n.TempDir()})
	defer standby.disk.limit.Store(nil)
	time.Sleep(6 * time.Second)
	defer n.crashRun()
	return standby.standbyFails()
}

// damageStandbys overwrites part of a file of each copy that no refresh is writing.
func (n nemesis) damageStandbys(*notesReplica, string) (damaged bool) {
	copies, _ := filepath.Glob(os.TempDir() + "/*/cache/*/db.sqlite")
	for _, path := range copies {
		info, err := os.Stat(path)
		if err != nil || info.ModTime().After(time.Now()) { // a write sets the real time, and a seal the fake one
			continue
		}
		files, _ := filepath.Glob(filepath.Dir(path) + "/*.ltx")
		for _, path := range []string{path, pick(n.random, slices.Concat(files, []string{path}))} {
			if content, err := os.ReadFile(path); err == nil {
				clear(content[len(content)/4:])
				damaged = os.WriteFile(path, content, 0o600) == nil
			}
		}
	}
	time.Sleep(upTo(n.random, 6*time.Second))
	return n.crashRun() && damaged
}

// An edit adds a note to the database of a lease, as a command of "leasenode database" would.
type edit func(n nemesis, store *tenantdb.Store, held *holder.Lease, note string) error

// editing takes the key from the replicas for an edit, and adds its note to the history.
func editing(change edit) func(nemesis, *notesReplica, string) bool {
	return func(n nemesis, _ *notesReplica, key string) bool {
		store := tenantdb.NewStore(&faultyStore{memoryStore: n.objects}, n.config.Service)
		if store.Bind(n.Context(), n.memory, n.clock) != nil {
			return false
		}
		c := n.beginCommand(time.Minute)
		defer c.exit()
		held, err := c.take(n.Context(), key)
		if err != nil {
			return false
		}
		defer func() { _ = held.Release(n.Context()) }()

		note := fmt.Sprint("edit.", held.Epoch())
		n.writtenAt.Store(note, int(held.Epoch()))
		stored := change(n, store, held, note) == nil
		time.Sleep(upTo(n.random, 6*time.Second)) // the standbys may refresh, or not
		n.mu.Lock()
		defer n.mu.Unlock()
		n.history[key] = append(n.history[key], noteResult{key: key, note: note, succeeded: stored})
		return stored
	}
}

func execNote(n nemesis, store *tenantdb.Store, held *holder.Lease, note string) error {
	e, err := store.BeginEdit(n.Context(), held)
	if err != nil {
		return err
	}
	defer e.Close()
	if err := n.addNote(e.Path(), note); err != nil {
		return err
	}
	_, err = e.Store(n.Context())
	return err
}

func importNote(n nemesis, store *tenantdb.Store, held *holder.Lease, note string) error {
	path := filepath.Join(os.TempDir(), note)
	if _, err := store.Export(n.Context(), tenantdb.ExportRequest{Key: held.Key(), Path: path}); err != nil {
		return err
	}
	if err := n.addNote(path, note); err != nil {
		return err
	}
	snapshot, err := tenantdb.NewSnapshot(n.Context(), path)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	return store.Import(n.Context(), held, snapshot)
}

func (s *notesService) addNote(path, note string) error {
	db, _ := sql.Open("sqlite", path+"?_pragma=synchronous(OFF)")
	statements, args := s.noteStatements(note)
	_, err := db.Exec(statements, args...)
	return errors.Join(err, db.Close())
}
