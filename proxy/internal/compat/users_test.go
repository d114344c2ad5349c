package compat_test

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// An outcome is a line that testdata/clients/main.js prints. Without an Error, Edit was acknowledged.
type outcome struct {
	Time        string
	User        int
	Key, Edit   string
	Error       string
	SessionLost bool
}

// users follows the process that sends edits.
type users struct {
	t       *testing.T
	process *proccluster.Process
	output  *os.File
	unread  bytes.Buffer

	acknowledged map[string][]string // edits, by key
	keys         map[int]string      // the key of the last acknowledged edit, by user
	streaks      []int               // consecutive acknowledged edits, by user
	failures     []outcome           // since the last call of settle
}

func startUsers(t *testing.T, app application, url string) *users {
	path := filepath.Join(t.TempDir(), "outcomes")
	stdout, err := os.Create(path)
	require.NoError(t, err)
	defer stdout.Close()
	output, err := os.Open(path)
	require.NoError(t, err)
	t.Cleanup(func() { _ = output.Close() })

	count := keyCount * app.usersPerKey
	process := start(t, proccluster.Command{
		Name: "users", Dir: "testdata/clients", Stdout: stdout,
		Path: "node", Args: []string{"main.js", app.client, url, strconv.Itoa(keyCount), strconv.Itoa(count)},
	})
	return &users{
		t: t, process: process, output: output,
		acknowledged: map[string][]string{}, keys: map[int]string{}, streaks: make([]int, count),
	}
}

// settle waits until every user has completed another editsPerStep edits in a row. It returns the
// failures since the previous call.
func (u *users) settle() []outcome {
	u.t.Helper()
	u.read()
	clear(u.streaks)
	settled := polltest.Until(clustertest.Timeout, func() bool {
		u.read()
		return slices.Min(u.streaks) >= editsPerStep
	})
	failures := u.failures
	u.failures = nil
	require.True(u.t, settled, "users are stuck after %v edits; first failures: %+v", u.streaks, failures[:min(3, len(failures))])
	return failures
}

// currentKeys returns the key that each user has edited last.
func (u *users) currentKeys() map[int]string {
	u.read()
	return u.keys
}

// read records the outcomes that have been printed in full.
func (u *users) read() {
	require.True(u.t, u.process.Running(), "the users' process has exited")
	_, err := u.unread.ReadFrom(u.output)
	require.NoError(u.t, err)
	complete := u.unread.Next(bytes.LastIndexByte(u.unread.Bytes(), '\n') + 1)
	for line := range bytes.Lines(complete) {
		var o outcome
		require.NoError(u.t, json.Unmarshal(line, &o), "%s", line)
		if o.Error != "" {
			u.failures = append(u.failures, o)
			u.streaks[o.User] = 0
			continue
		}
		u.acknowledged[o.Key] = append(u.acknowledged[o.Key], o.Edit)
		u.keys[o.User] = o.Key
		u.streaks[o.User]++
	}
}
