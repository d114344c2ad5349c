package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

// This file has the helpers for tests that run the real leasenode binary.

// waitTimeout limits how long real processes may take. TestMain sets it.
var waitTimeout time.Duration

// program is a running leasenode.
type program struct {
	cmd            *exec.Cmd
	stdout, stderr logtest.Buffer
	ended          chan struct{}
}

// launch starts leasenode, and kills it when the test ends.
func launch(t *testing.T, args ...string) *program {
	t.Helper()
	return launchWith(t, func(*exec.Cmd) {}, args...)
}

// launchWith is launch with a change to the command before it starts.
func launchWith(t *testing.T, change func(*exec.Cmd), args ...string) *program {
	t.Helper()
	p := &program{cmd: exec.Command(binaries.Leasenode(t), args...), ended: make(chan struct{})}
	p.cmd.Stdout = &p.stdout
	p.cmd.Stderr = &p.stderr
	p.cmd.Env = patientEnvironment()
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // as a shell starts it
	change(p.cmd)
	require.NoError(t, p.cmd.Start())
	go func() {
		defer close(p.ended)
		_ = p.cmd.Wait()
	}()
	t.Cleanup(func() {
		_ = p.cmd.Process.Kill()
		<-p.ended
		if t.Failed() {
			t.Logf("leasenode %s\nstdout: %s\nstderr: %s", strings.Join(args, " "), &p.stdout, &p.stderr)
		}
	})
	return p
}

// patientEnvironment keeps a command from timing out. It also keeps it from repeating a slow request at a second node,
// which would change the output, with a second renewal in the history or a key that is "already free".
func patientEnvironment() []string {
	return append(os.Environ(), "LEASENODE_HEDGE_DELAY="+waitTimeout.String(), "LEASENODE_TIMEOUT="+waitTimeout.String())
}

// withDefaultTimeout is for a command that must report a cluster as down. With a timeout, it would wait for one.
func withDefaultTimeout(cmd *exec.Cmd) {
	cmd.Env = slices.DeleteFunc(cmd.Env, func(pair string) bool { return strings.HasPrefix(pair, "LEASENODE_TIMEOUT=") })
}

// finish waits until the process has ended, and returns its outcome.
func (p *program) finish(t *testing.T) outcome {
	t.Helper()
	select {
	case <-p.ended:
	case <-time.After(waitTimeout):
		t.Fatalf("the process did not exit within %v", waitTimeout)
	}
	return outcome{p.cmd.ProcessState.ExitCode(), p.stdout.String(), p.stderr.String()}
}

func (p *program) signal(t *testing.T, s syscall.Signal) {
	t.Helper()
	require.NoError(t, p.cmd.Process.Signal(s))
}

// terminate sends SIGTERM, as a service manager does.
func (p *program) terminate(t *testing.T) { t.Helper(); p.signal(t, syscall.SIGTERM) }

// interrupt signals the process and its group, as Ctrl-C in a terminal does.
func (p *program) interrupt(t *testing.T) {
	t.Helper()
	require.NoError(t, syscall.Kill(-p.cmd.Process.Pid, syscall.SIGINT))
}

// devCluster is a running "leasenode dev".
type devCluster struct {
	*program
	args  []string
	dir   string
	nodes int
	api   int // the first port
	ready devJSON
}

// startDev runs a dev cluster and returns when it is ready.
func startDev(t *testing.T, nodes int, flags ...string) *devCluster {
	t.Helper()
	ports := porttest.Row(t, 2*devcluster.MaxNodes)
	d := &devCluster{dir: t.TempDir(), nodes: nodes, api: ports}
	d.args = []string{
		"dev", "--nodes", strconv.Itoa(nodes), "--data-dir", d.dir,
		"--api-port", strconv.Itoa(ports), "--peer-port", strconv.Itoa(ports + devcluster.MaxNodes), "-o", "json",
	}
	d.args = append(d.args, flags...)
	d.start(t)
	return d
}

// start launches dev with d.args, and waits until it has printed its nodes, which are stored in d.ready.
func (d *devCluster) start(t *testing.T) {
	t.Helper()
	d.program = launch(t, d.args...)
	polltest.Eventually(t, waitTimeout, "dev is ready", func() bool {
		select {
		case <-d.ended:
			t.Fatal("dev exited before it was ready")
		default:
		}
		return json.Unmarshal([]byte(d.stdout.String()), &d.ready) == nil
	})
	if _, err := os.Stat(filepath.Join(d.dir, "dev.json")); err != nil {
		t.Fatalf("dev reported ready before accepting control requests: %v", err)
	}
	if len(d.ready.Nodes) != d.nodes || d.ready.Leader == "" {
		t.Fatalf("dev reported %+v, want %d nodes and a leader", d.ready, d.nodes)
	}
}

// endpoints returns the client addresses of all nodes.
func (d *devCluster) endpoints() string {
	var endpoints []string
	for k := range d.nodes {
		endpoints = append(endpoints, portblock.Addr(d.api+k))
	}
	return strings.Join(endpoints, ",")
}

// client runs a client command against the cluster.
func (d *devCluster) client(t *testing.T, args ...string) outcome {
	t.Helper()
	if args[0] != "dev" { // which finds its cluster by --data-dir
		args = append(args, "--endpoints", d.endpoints())
	}
	return launch(t, append(args, "-o", "json")...).finish(t)
}

// runJSON runs a client command that has to succeed, and decodes its output. A status
// during an election is a success too.
func (d *devCluster) runJSON(t *testing.T, result any, args ...string) {
	t.Helper()
	got := d.client(t, args...)
	printedStatus := args[0] == "status" && got.stderr == ""
	if got.code != exitOK && !printedStatus {
		t.Fatalf("leasenode %v = %+v, want success", args, got)
	}
	if err := json.Unmarshal([]byte(got.stdout), result); err != nil {
		t.Fatalf("leasenode %v: decode output: %v in %s", args, err, got.stdout)
	}
}

// pidOf returns the PID of a running node, from its file. A node serves before it writes
// the file, which until then is missing, empty, or left by a killed process.
func (d *devCluster) pidOf(t *testing.T, id string) (pid int) {
	t.Helper()
	polltest.Eventually(t, waitTimeout, id+" writes its PID", func() bool {
		text, err := os.ReadFile(filepath.Join(d.dir, id, pidFile))
		if err == nil {
			pid, err = strconv.Atoi(strings.TrimSpace(string(text)))
		}
		return err == nil && !processExited(pid)
	})
	return pid
}

// kill kills a node and waits until dev has reported it.
func (d *devCluster) kill(t *testing.T, id string) {
	t.Helper()
	pid := d.pidOf(t, id)
	require.NoError(t, syscall.Kill(pid, syscall.SIGKILL))
	death := fmt.Sprintf("%s (process %d) exited: signal: killed", id, pid)
	polltest.Eventually(t, waitTimeout, "dev reports: "+death, func() bool {
		return strings.Contains(d.stderr.String(), death)
	})
}

// processExited reports whether there is no process with that PID.
func processExited(pid int) bool { return errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) }
