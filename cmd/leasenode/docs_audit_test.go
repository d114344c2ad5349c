package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// TestAuditScriptResumesAfterCrash runs the script of "Keep an audit log" in docs/operations/monitoring.md. The
// script is killed, leaves half a line, and misses a grant. After its restart, the log must have every grant once.
func TestAuditScriptResumesAfterCrash(t *testing.T) {
	t.Parallel()
	_, section, found := strings.Cut(readText(t, "../../docs/operations/monitoring.md"), "## Keep an audit log\n")
	require.True(t, found, "the section is missing")
	_, script, _ := strings.Cut(section, "```sh\n")
	script, _, _ = strings.Cut(script, "```")
	d := startDev(t, 1)
	dir := t.TempDir()
	// start runs the script in a shell. cmd is prepared for the leasenode binary, whose directory goes on the PATH.
	start := func() *program {
		return launchWith(t, func(cmd *exec.Cmd) {
			cmd.Env = append(cmd.Env, "LEASENODE_ENDPOINTS="+d.endpoints(), "PATH="+filepath.Dir(cmd.Path)+":"+os.Getenv("PATH"))
			cmd.Path, cmd.Args, cmd.Dir = "/bin/sh", []string{"sh", "-ec", script}, dir
		})
	}
	var granted []string
	// grant acquires a new key. Its attribute is named like the field that the script looks for in order to resume.
	grant := func() string {
		key := strconv.Itoa(len(granted))
		d.runJSON(t, new(any), "acquire", key, "--owner", "o", "--ttl", "1h", "--attr", "position=decoy")
		granted = append(granted, key)
		return key
	}
	const partial = `{"index":`
	path := filepath.Join(dir, "audit.jsonl")
	// logged returns the keys in the audit log, apart from the half line.
	logged := func() (keys []string) {
		text, _ := os.ReadFile(path) // may not exist yet
		for line := range strings.Lines(string(text)) {
			if strings.TrimSpace(line) == partial {
				continue
			}
			var event eventJSON
			require.NoError(t, json.Unmarshal([]byte(line), &event))
			keys = append(keys, event.Key)
		}
		return keys
	}

	// The script logs only grants after its start, so keep granting until one appears.
	first := start()
	polltest.Eventually(t, waitTimeout, "the log starts", func() bool { grant(); return len(logged()) > 0 })
	first.signal(t, syscall.SIGKILL)
	first.finish(t)
	require.NoError(t, os.WriteFile(path, []byte(readText(t, path)+partial), 0o600))
	missed := grant()
	start()
	polltest.Eventually(t, waitTimeout, "the log catches up", func() bool { return slices.Contains(logged(), missed) })
	firstLogged := slices.Index(granted, logged()[0])
	assert.Equal(t, granted[firstLogged:], logged())
}
