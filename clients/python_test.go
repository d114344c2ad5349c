//go:build unix

package clients_test

import (
	"context"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

func findPython(modules ...string) ([]byte, error) {
	return exec.Command("python/tests/find-python", modules...).CombinedOutput()
}

// defaultPython searches once for all scenarios, because a search starts up to two interpreters.
var defaultPython = sync.OnceValues(func() ([]byte, error) { return findPython() })

// python returns a command of the first interpreter that has aiohttp and the modules, with the
// package's source on its import path.
func python(t *testing.T, modules []string, args ...string) *exec.Cmd {
	t.Helper()
	path, err := defaultPython()
	if len(modules) > 0 {
		path, err = findPython(modules...)
	}
	if err != nil {
		t.Skipf("%v: %s", err, path)
	}
	source, err := filepath.Abs("python/src")
	require.NoError(t, err)
	cmd := groupCommand(t, strings.TrimSpace(string(path)), args...)
	cmd.Env = append(os.Environ(), "PYTHONPATH="+source, "PYTHONDONTWRITEBYTECODE=1")
	return cmd
}

func webURL(cluster *clustertest.Cluster) string { return "http://" + cluster.Nodes[0].APIAddr }

func longParallel(t *testing.T) {
	t.Helper()
	testsize.Full(t, "is slow, or depends on real time")
	t.Parallel()
}

func TestPython(t *testing.T) {
	t.Parallel()
	args := []string{"-m", "unittest", "discover", "-v", "-s", "python/tests"}
	if testing.Short() { // these use no real clock, or nothing that can expire
		for _, name := range []string{
			"EndpointList", "Budget", "SlowResponse", "Clock", "Model", "Renewer", "Session", "Wait", "Interruption", "Setting",
		} {
			args = append(args, "-k", "."+name+"Test.")
		}
	}
	cmd := python(t, nil, args...)
	cmd.Env = append(cmd.Env, "LEASENODE_PROGRAM="+programs.Leasenode(t))
	uninitialized := stoppedCluster(t, 1)
	uninitialized.Start(0)
	for name, cluster := range map[string]*clustertest.Cluster{"NODE": scenarioCluster(t, 1), "EMPTY_NODE": uninitialized} {
		cmd.Env = append(cmd.Env, name+"_URL="+webURL(cluster), name+"_API="+cluster.Nodes[0].APIAddr)
	}
	runSuite(t, cmd, unittestComplete)
}

func TestPythonTypes(t *testing.T) {
	t.Parallel()
	cache, err := os.UserCacheDir() // most of the time goes to aiohttp and the standard library
	require.NoError(t, err)
	cache = filepath.Join(cache, "leasenode", "mypy")
	outputIn(t, ".", python(t, []string{"mypy"}, "-m", "mypy", "--strict", "--cache-dir", cache,
		"python/src/leasenode", "python/tests/driver.py", "python/tests/chaos.py"))
}

// pythonExamples returns the code blocks in a section of the README.
func pythonExamples(t *testing.T, heading string) (blocks []string) {
	t.Helper()
	readme, err := os.ReadFile("python/README.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(readme), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, match := range regexp.MustCompile("(?s)```python\n(.*?)```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, match[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("the README has no example under %q", heading)
	}
	return blocks
}

func TestPythonQuickStart(t *testing.T) {
	longParallel(t)
	project := t.TempDir()
	outputIn(t, ".", python(t, []string{"build", "pip", "setuptools", "wheel"}, "python/tests/install_wheel.py", filepath.Join(project, "venv")))
	cluster := scenarioCluster(t, 1)
	for i, block := range pythonExamples(t, "Quick start") {
		require.NoError(t, os.WriteFile(filepath.Join(project, "main.py"), []byte(block), 0o600))
		cmd := groupCommand(t, filepath.Join(project, "venv/bin/python"), "-I", "main.py")
		cmd.Env = append(cmd.Environ(), "LEASENODE_ENDPOINTS="+cluster.Nodes[0].APIAddr)
		if got, want := outputIn(t, project, cmd), "holding orders/7 at epoch "+strconv.Itoa(i+1)+"\n"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestPythonPostgresWorker(t *testing.T) {
	longParallel(t)
	cmd := python(t, []string{"psycopg"}, "../examples/postgres-worker/worker_test.py")
	cluster := scenarioCluster(t, 1)
	cmd.Env = append(cmd.Env, "LEASENODE_ENDPOINTS="+webURL(cluster), "DATABASE_URL="+startPostgres(t, cluster))
	runSuite(t, cmd, unittestComplete)
}

// startPostgres runs a server on a Unix socket until the test ends, and returns its DSN.
func startPostgres(t *testing.T, cluster *clustertest.Cluster) string {
	t.Helper()
	initdb, err := exec.LookPath("initdb")
	if debian, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb"); len(debian) > 0 {
		initdb = debian[0]
	} else if err != nil {
		t.Skipf("PostgreSQL is not installed: %v", err)
	}
	dir, err := os.MkdirTemp("/tmp", "postgres") // short enough for a socket, and accessible to another user
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	var credential *syscall.Credential
	if os.Geteuid() == 0 { // PostgreSQL does not run as root
		nobody, err := user.Lookup("nobody")
		require.NoError(t, err)
		id, err := strconv.Atoi(nobody.Uid)
		require.NoError(t, err)
		require.NoError(t, os.Chown(dir, id, id))
		credential = &syscall.Credential{Uid: uint32(id), Gid: uint32(id)}
	}
	tool := func(name string, args ...string) *exec.Cmd {
		cmd := groupCommand(t, filepath.Join(filepath.Dir(initdb), name), args...)
		cmd.Dir = dir
		cmd.SysProcAttr.Credential = credential
		return cmd
	}
	outputIn(t, dir, tool("initdb", "-D", dir, "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"))
	server := tool("postgres", "-D", dir, "-k", dir, "-h", "", "-F")
	server.Stderr = t.Output()
	server.Cancel = func() error { return server.Process.Signal(syscall.SIGQUIT) } // frees its shared memory
	require.NoError(t, server.Start())
	t.Cleanup(func() { _ = server.Wait() })
	dsn := "user=postgres dbname=postgres host=" + dir
	cluster.Eventually("PostgreSQL accepts connections", func(context.Context) bool { return tool("pg_isready", "-d", dsn).Run() == nil })
	return dsn
}
