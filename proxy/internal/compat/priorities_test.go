package compat_test

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// failbackTimeout allows for several handovers that fail on a busy machine, each of which doubles the wait.
const failbackTimeout = 4 * time.Minute

// TestPrioritiesGuide runs every command of the guide. It needs no third-party server, and so no -compat.
func TestPrioritiesGuide(t *testing.T) {
	testsize.Full(t, "waits for failbacks")
	var blocks []string
	page := readFile(t, "../../../docs/guides/priorities.md")
	for _, match := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(page, -1) {
		blocks = append(blocks, match[1])
	}
	require.Len(t, blocks, 7, "the guide's blocks of commands")
	var binaries proctest.Binaries
	t.Cleanup(func() { assert.NoError(t, binaries.Remove()) })
	binary := binaries.Leasenode(t)

	t.Run("replicas", func(t *testing.T) { preferReplica(newHosts(t, binary), blocks[1], blocks[2], blocks[3]) })
	t.Run("lock", func(t *testing.T) { preferLock(newHosts(t, binary), blocks[4], blocks[5], blocks[6]) })
	t.Run("nodes", func(t *testing.T) { preferNodes(t, binary, blocks[0]) })
}

func preferNodes(t *testing.T, binary, serve string) {
	t.Parallel()
	const distant = 2
	c := clustertest.New(t, binary, 3)
	c.Command = func(node int) proccluster.Command {
		n := c.Nodes[node]
		command := regexp.MustCompile(`--cluster \S+`).ReplaceAllLiteralString(serve, "--cluster "+c.Peers)
		command = strings.NewReplacer("--id n1", "--id "+n.ID, "/var/lib/leasenode", n.DataDir,
			"10.0.0.1:7101", n.PeerAddr, "10.0.0.1:7201", n.APIAddr, "\\\n", "").Replace(command)
		if node == distant {
			command = strings.Replace(command, "--priority 10", "", 1)
		}
		return proccluster.Command{Path: binary, Args: strings.Fields(command)[1:]}
	}
	c.StartAll()
	o := operatorWith(t, binary)
	o.useCluster(c)
	c.Eventually("a transfer to the distant node", func(context.Context) bool {
		_, err := o.try("leasenode member transfer " + c.Nodes[distant].ID)
		return err == nil
	})
	polltest.Eventually(t, failbackTimeout, "the failback", func() bool { return c.Leader() != distant })
	c.Eventually("status to show the priorities", func(context.Context) bool {
		output, _ := o.try("leasenode status")
		return strings.Contains(output, "PRIORITY")
	})
}

// hosts runs the guide's ./server under the names of several hosts.
type hosts struct{ *operator }

func newHosts(t *testing.T, binary string) hosts {
	t.Parallel()
	o := operatorWith(t, binary)
	o.useCluster(clustertest.Start(t, binary, 1))
	o.shell("touch starts")
	return hosts{o}
}

// install creates ./server, which appends the name of its host to the file "starts", and then runs program.
func (h hosts) install(program string) {
	script := "#!/bin/sh\necho \"$TEST_HOST\" >> starts\nexec " + program + "\n"
	require.NoError(h.t, os.WriteFile(filepath.Join(h.dir, "server"), []byte(script), 0o700))
}

// on returns a command that runs on a host.
func on(host, command string) string { return "env TEST_HOST=" + host + " " + command }

func (h hosts) leads(host string) bool {
	return strings.HasSuffix(readFile(h.t, filepath.Join(h.dir, "starts")), host+"\n")
}

func (h hosts) awaitLeader(host string) {
	h.t.Helper()
	polltest.Eventually(h.t, failbackTimeout, host+" to lead", func() bool { return h.leads(host) })
}

func preferReplica(h hosts, preferred, status, switchOver string) {
	app, err := filepath.Abs("../../../jepsen-like/internal/sqlitetest/testdata/leader.py")
	require.NoError(h.t, err)
	h.install("python3 " + app)
	startOn := func(host, command string) proxyProcess {
		// With the default TTL, a busy machine could end a lease, and fail a request.
		return h.startProxy(on(host, strings.Replace(command, "/mnt/web", "store --ttl 30s", 1)))
	}
	var notes []string
	addNote := func(leader string, through proxyProcess) {
		h.awaitLeader(leader)
		notes = append(notes, fmt.Sprint(leader, len(notes)))
		status, response := through.send("", "/notes", notes[len(notes)-1])
		require.Equal(h.t, http.StatusOK, status, response)
		_, response = through.send("", "/notes", "")
		require.Equal(h.t, notes, strings.Fields(response))
	}

	usual := strings.Replace(preferred, "--priority 10", "", 1)
	small := startOn("small", usual)
	addNote("small", small)
	big := startOn("big", preferred)
	addNote("big", small)

	require.Regexp(h.t, big.addr+` +leader +healthy +10 +1 `, h.shell(status))

	spare := startOn("spare", preferred)
	polltest.Eventually(h.t, failbackTimeout, "the standby to be listed", func() bool {
		return regexp.MustCompile(spare.addr + ` +replica +healthy`).MatchString(h.shell(status))
	})
	_, err = h.try(strings.Replace(switchOver, "10.0.0.2:8080", small.addr, 1))
	require.Error(h.t, err, "a lower priority")
	require.Contains(h.t, h.shell(strings.Replace(switchOver, "10.0.0.2:8080", spare.addr, 1)), "moved web/main")
	require.True(h.t, h.leads("spare"))
	addNote("spare", small)

	spare.stop()
	addNote("big", small)
}

func preferLock(h hosts, preferred, other, failBack string) {
	h.install("sleep 3600")
	// The loop stands for systemd.
	supervise := func(host, command string) {
		script := "while [ -e server ]; do " + on(host, strings.TrimSpace(command)) + "; sleep 1; done"
		script = "export LEASENODE_ENDPOINTS=" + h.cluster.Endpoints()[0] + "\n" + script
		loop := start(h.t, proccluster.Command{Name: host, Dir: h.dir, Path: "sh", Args: []string{"-c", script}, Env: h.env})
		h.t.Cleanup(func() {
			processes, _ := loop.Tree()
			signalAll(processes, syscall.SIGKILL)
		})
	}
	supervise("small", other)
	h.awaitLeader("small")
	require.NotContains(h.t, h.shell(failBack), "true", "nobody waits")

	supervise("big", preferred)
	timer := time.NewTicker(time.Second)
	defer timer.Stop()
	polltest.Eventually(h.t, failbackTimeout, "the failback", func() bool {
		<-timer.C
		_, _ = h.try(failBack) // the epoch can change under it
		return h.leads("big")
	})
}
