//go:build unix

package clients_test

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/proccluster/clustertest"
	"github.com/leasenode/leasenode/internal/proctest"
)

var programs proctest.Programs

func TestMain(m *testing.M) {
	proctest.DefaultSignals()
	code := m.Run()
	_ = programs.Remove()
	os.Exit(code)
}

// command returns a command that ends with the test, and with it all processes that it starts. It
// skips the test if there is no such program, or if the program is too old or lacks a package: then
// it fails with the arguments check.
func command(t *testing.T, program string, check []string, args ...string) *exec.Cmd {
	t.Helper()
	path, err := exec.LookPath(program)
	if err != nil {
		t.Skipf("SKIPPED: there is no %s here: %v", program, err)
	}
	if out, err := exec.CommandContext(t.Context(), path, check...).CombinedOutput(); err != nil {
		t.Skipf("SKIPPED: this %s is too old, or lacks a package: %v\n%s", program, err, out)
	}
	cmd := exec.CommandContext(t.Context(), path, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	return cmd
}

func TestTypeScript(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long; make test-long runs it")
	}
	t.Parallel()
	files, err := filepath.Glob("typescript/test/*.test.js")
	if err != nil || len(files) == 0 {
		t.Fatalf("no tests: %v", err)
	}
	supported := []string{"--eval", "if (!process.getBuiltinModule || !URL.canParse) throw new Error(process.version)"}
	args := append([]string{"--test", "--test-concurrency=1", "--test-timeout=300000", "--test-reporter=spec"}, files...)
	cmd := command(t, "node", supported, args...)
	cmd.Env = append(os.Environ(), "LEASENODE_PROGRAM="+programs.Leasenode(t))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// replica is a process that runs an example in Python.
type replica struct {
	t     *testing.T
	cmd   *exec.Cmd
	lines chan string
}

// startPython starts an example as an owner of a key. modules is the folder of what it imports.
func startPython(t *testing.T, example, modules, owner string, nodes []string) *replica {
	t.Helper()
	cmd := python(t, modules, append([]string{example, "jobs/leader", owner}, nodes...)...)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	r := &replica{t: t, cmd: cmd, lines: make(chan string)}
	ctx, cancel := context.WithCancel(context.Background())
	read := make(chan struct{})
	go func() {
		defer close(read)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			select {
			case r.lines <- lines.Text():
			case <-ctx.Done():
			}
		}
	}()
	t.Cleanup(func() {
		cancel()
		r.signal(syscall.SIGKILL)
		<-read
		_ = cmd.Wait() // it was killed
	})
	return r
}

func (r *replica) signal(s syscall.Signal) {
	r.t.Helper()
	if err := r.cmd.Process.Signal(s); err != nil {
		r.t.Error(err)
	}
}

// next returns the next line that the replica prints.
func (r *replica) next() string {
	r.t.Helper()
	select {
	case line := <-r.lines:
		return line
	case <-time.After(clustertest.Patience):
		r.t.Fatal("it prints nothing")
		return ""
	}
}

// drain reads what the replica has printed before it was stopped.
func (r *replica) drain() {
	const silence = 2 * time.Second // all of it is in the pipe already
	for {
		select {
		case <-r.lines:
		case <-time.After(silence):
			return
		}
	}
}

func TestPythonExample(t *testing.T) {
	t.Parallel()
	command(t, "python3", []string{"--version"}) // skip early
	cluster := clustertest.New(t, programs.Leasenode(t), 3)
	var nodes []string
	web := make([]string, len(cluster.Nodes))
	for i := range web {
		web[i] = cluster.FreeAddr()
		nodes = append(nodes, "http://"+web[i])
	}
	cluster.Flags = func(node int) []string { return []string{"--web-addr", web[node]} }
	cluster.StartAll()
	cluster.AwaitServing()
	checkElection(t, cluster, func(owner string) *replica { return startPython(t, "python/leader.py", "python", owner, nodes) })
}

// pythonModules generates the modules that holder.py imports, and returns their directory. It skips
// the test if a package named in holder.py is missing.
func pythonModules(t *testing.T) string {
	t.Helper()
	modules := t.TempDir()
	compile := command(t, "python3", []string{"-c", "import grpc, grpc_tools.protoc, google.rpc.error_details_pb2"},
		"-m", "grpc_tools.protoc", "-I", "../api/leasepb", "--python_out="+modules, "--grpc_python_out="+modules, "lease.proto")
	if out, err := compile.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return modules
}

// python returns a command that runs Python with the directory modules on its import path.
func python(t *testing.T, modules string, args ...string) *exec.Cmd {
	t.Helper()
	cmd := command(t, "python3", []string{"-c", "import time; time.clock_gettime"}, args...)
	cmd.Env = append(os.Environ(), "PYTHONPATH="+modules+string(os.PathListSeparator)+os.Getenv("PYTHONPATH"), "PYTHONDONTWRITEBYTECODE=1")
	return cmd
}

func TestPythonHolderWithoutACluster(t *testing.T) {
	t.Parallel()
	if out, err := python(t, pythonModules(t), "python/holder_test.py").CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestPythonHolder(t *testing.T) {
	if testing.Short() {
		t.Skip("TestPythonExample shows as much of the cluster, for less")
	}
	t.Parallel()
	modules := pythonModules(t)
	cluster := clustertest.Start(t, programs.Leasenode(t), 3)
	checkElection(t, cluster, func(owner string) *replica {
		return startPython(t, "python/holder.py", modules, owner, cluster.Endpoints())
	})
}

// checkElection checks that an example elects one leader, hands over when it is stopped for longer
// than its lease, and that the old leader does nothing more at its epoch when it goes on.
func checkElection(t *testing.T, cluster *clustertest.Cluster, start func(owner string) *replica) {
	t.Helper()
	first := start("w1")
	if got := first.next(); got != "w1 works at epoch 1" {
		t.Fatal(got)
	}
	second := start("w2")
	first.signal(syscall.SIGSTOP)
	if got := second.next(); got != "w2 works at epoch 2" {
		t.Error(got)
	}
	first.drain()
	first.signal(syscall.SIGCONT)
	steps := 0
	for got := first.next(); got != "w1 has stopped"; got = first.next() {
		if steps++; steps > 1 { // it can have been stopped between its look at the clock and the work
			t.Fatalf("it works on after its lease has ended: %s", got)
		}
	}
	cluster.Kill(cluster.Leader())
	for steps := 0; steps < 30; { // 6 s of work
		if strings.HasPrefix(second.next(), "w2 works at epoch") {
			steps++
		}
	}
}
