//go:build unix

package proxy_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease/leasetest"
)

// runWithLink has all replicas share the directory of the link, as they may on a network file system.
func (s *notesService) runWithLink(start leaderStep) (link string) {
	s.config.SQLiteLink = filepath.Join(s.TempDir(), "app.db")
	s.runOnLeader(start)
	return s.config.SQLiteLink
}

func (s *notesService) requireLinkOfLeader() {
	s.Helper()
	target, err := os.Readlink(s.config.SQLiteLink)
	require.NoError(s, err)
	require.Equal(s, s.currentRun().Database, target)
}

func replaceWithFile(link string) error {
	return errors.Join(os.Remove(link), os.WriteFile(link, []byte("data"), 0o600))
}

func TestLeaderLinkFollowsTheKey(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		link := s.runWithLink(s.migration(func(run *leaderRun) error {
			target, err := os.Readlink(s.config.SQLiteLink)
			assert.Equal(s, run.Database, target)
			return err
		}))
		leader := s.start()
		leader.read("main")
		standby := s.start()
		s.requireLinkOfLeader()
		require.NoError(s, leader.stop())
		standby.read("main")
		s.requireLinkOfLeader()
		entries, _ := os.ReadDir(filepath.Dir(link))
		require.Len(s, entries, 1)
	})
}

func TestLeaderLinkThatIsReplacedLetsNoResponseLeave(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		link := s.runWithLink(s.migration(taking(0)))
		r := s.start()
		r.read("main")
		require.NoError(s, replaceWithFile(link))
		require.Regexp(s, "^502 ", r.get("/plain"))
		time.Sleep(10 * time.Second)
		require.Regexp(s, "^503 .*leasenode database import", r.get("/plain"))
		require.Len(s, s.runs(), 1)
		content, _ := os.ReadFile(link)
		require.Equal(s, "data", string(content))
		require.NoError(s, os.Remove(link))
		time.Sleep(2 * s.config.TTL)
		r.read("main")
	})
}

func TestLeaderStartThatReplacesItsLinkIsNotStored(t *testing.T) {
	simulateNotes(t, func(s *notesService) {
		link := s.runWithLink(s.migration(func(*leaderRun) error { return replaceWithFile(s.config.SQLiteLink) }))
		r := s.start()
		require.Regexp(s, "^503 .*--sqlite-link", r.get("/plain"))
		require.Contains(s, r.log.String(), "--sqlite-link was replaced")
		require.Zero(s, s.objects.files())
		s.runOnLeader(s.migration(taking(0)))
		require.NoError(s, os.Remove(link))
		time.Sleep(2 * s.config.TTL)
		r.read("main")
	})
}

func TestLeaderLinkIsCheckedWhenTheProxyStarts(t *testing.T) {
	file := filepath.Join(t.TempDir(), "app.db")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	for want, change := range map[string]func(*service){
		"leasenode database import": func(*service) {},
		"a directory that exists":   func(s *service) { s.config.SQLiteLink = file + ".d/app.db" },
		"sqlite-link.*--sqlite,":    func(s *service) { s.config.SQLite = "" },
		"sqlite-link.*--key main":   func(s *service) { s.config.Keys = []string{"/t/{key}/"} },
	} {
		simulate(t, func(s *service) {
			s.config.Keys, s.config.Keyless = []string{"main"}, nil
			s.config.SQLite, s.config.SQLiteLink = "memory", file
			change(s)
			r := s.launch(1, leasetest.NewFaulty(s.memory))
			<-r.exited
			require.Regexp(s, want, r.err.Error())
		})
	}
}
