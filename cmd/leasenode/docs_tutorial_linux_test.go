package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

func TestTutorialPrintsWhatItShows(t *testing.T) {
	testsize.Full(t, "needs Python and curl, and waits for a lease to expire")
	runPage(t, "../../docs/getting-started/tutorial.md", "kill -9")
}

func TestAlarmsGuidePrintsWhatItShows(t *testing.T) {
	testsize.Full(t, "needs Python and curl, and waits for alarms")
	runPage(t, "../../docs/guides/alarms.md", "--alarm")
}

// The receiver drops a message whose key it has seen. It fails the first attempt of each, after it has taken that, and
// writes to the database meanwhile.
func TestWebhookOfTheAlarmsGuideArrivesOnce(t *testing.T) {
	testsize.Full(t, "needs Python")
	_, recipe, _ := strings.Cut(readText(t, "../../docs/guides/alarms.md"), "```py\n")
	recipe, _, _ = strings.Cut(recipe, "```")
	cmd := exec.CommandContext(t.Context(), "python3", "-c", recipe+`
import http.server, sqlite3, threading
taken = {}

class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        sqlite3.connect("db", timeout=0, isolation_level=None).execute("PRAGMA user_version = 1")
        key, body = self.headers["Idempotency-Key"], self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response_only(204 if key in taken else 500)
        taken.setdefault(key, json.loads(body))
        self.end_headers()

server = http.server.HTTPServer(("127.0.0.1", 0), Receiver)
threading.Thread(target=server.serve_forever, daemon=True).start()
db, now = sqlite3.connect("db"), 0
time.time = lambda: now
for orders in ["a"], ["b"], ["c", "d"]:
    for order in orders:
        add_webhook(db, f"http://127.0.0.1:{server.server_port}/", order)
    db.commit()
    for now in now, now + 1, now + 60:
        send_webhooks(db)
        print(db.execute("SELECT count(*) FROM leasenode_alarms").fetchone()[0], end=" ")
print(*sorted(taken.values()))
`)
	cmd.Dir, cmd.Env = t.TempDir(), append(os.Environ(), "no_proxy=*")
	var failures strings.Builder
	cmd.Stderr = &failures
	output, err := cmd.Output()
	require.NoError(t, err, failures.String())
	require.Equal(t, "1 1 0 1 1 0 2 2 0 a b c d\n", string(output))
	require.Equal(t, 4, strings.Count(failures.String(), "HTTP Error 500"))
}

// runPage runs a page with an app.py, whose script must have some text.
func runPage(t *testing.T, path, text string) {
	t.Parallel()
	page := parseTutorial(withFreePorts(t, readText(t, path)))
	require.Contains(t, page.script, text)
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "app.py"), []byte(page.application), 0o600))
	cluster := startDev(t, 3)

	shell := launchWith(t, func(cmd *exec.Cmd) {
		cmd.Env = append(cmd.Env,
			"PATH="+filepath.Dir(cmd.Path)+":"+os.Getenv("PATH"),
			"TMPDIR="+dir,
			"LEASENODE_ENDPOINTS="+cluster.endpoints(),
			"LEASENODE_TTL=10s", // an expiry on a busy machine would change the epochs
		)
		cmd.Path = "/bin/sh"
		cmd.Args = []string{"sh", "-c", page.script}
		cmd.Dir = dir
	})
	page.check(t, shell)
}

// The README runs in two terminals: one for its first command, and one for the rest.
func TestReadmePrintsWhatItShows(t *testing.T) {
	testsize.Full(t, "needs make and curl, and runs a chaos test")
	t.Parallel()
	ports := porttest.Row(t, 2*devcluster.MaxNodes)
	nodes := strings.NewReplacer(":7201", fmt.Sprint(":", ports), ":7202", fmt.Sprint(":", ports+1),
		":7203", fmt.Sprint(":", ports+2))
	page := parseTutorial(nodes.Replace(withFreePorts(t, readText(t, "../../README.md"))))
	for _, use := range []string{"make run", "--endpoints", "--faults partition", "leasenode lock", "go run main.go", "--sqlite"} {
		require.Contains(t, page.script, use)
	}
	dir := cloneWorkTree(t)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(page.application), 0o600))

	terminal := func(script string, env ...string) *program {
		shell := launchWith(t, func(cmd *exec.Cmd) {
			cmd.Env = append(cmd.Env, "TMPDIR="+t.TempDir(), "MAKEFLAGS=", "MAKELEVEL=", "ARGS=") // not those of "make test"
			cmd.Env = append(cmd.Env, env...)
			cmd.Path = "/bin/bash"
			cmd.Args = []string{"bash", "-c", script}
			cmd.Dir = dir
			cmd.Stderr = cmd.Stdout
		})
		t.Cleanup(func() { _ = syscall.Kill(-shell.cmd.Process.Pid, syscall.SIGKILL) })
		return shell
	}
	first, rest, _ := strings.Cut(page.script, "\n")
	cluster := terminal(first,
		fmt.Sprint("LEASENODE_API_PORT=", ports), fmt.Sprint("LEASENODE_PEER_PORT=", ports+devcluster.MaxNodes))
	polltest.Eventually(t, scriptTimeout, "the cluster runs", func() bool {
		return strings.Contains(cluster.stdout.String(), "Ctrl-C")
	})
	page.check(t, terminal(rest, "LEASENODE_TTL=10s"))
	require.NoError(t, syscall.Kill(-cluster.cmd.Process.Pid, syscall.SIGINT))
	cluster.finish(t)
}

// cloneWorkTree returns a directory with links to the repository's sources, but without what the README creates.
func cloneWorkTree(t *testing.T) string {
	t.Helper()
	root, err := filepath.Abs("../..")
	require.NoError(t, err)
	entries, err := os.ReadDir(root)
	require.NoError(t, err)
	dir := t.TempDir()
	for _, entry := range entries {
		if name := entry.Name(); !slices.Contains([]string{".git", "bin", "leasenode-data", "main.go"}, name) {
			require.NoError(t, os.Symlink(filepath.Join(root, name), filepath.Join(dir, name)))
		}
	}
	return dir
}

// scriptTimeout allows for building binaries on a busy machine.
const scriptTimeout = 8 * time.Minute

// check waits for the shell that runs the page's script, and compares its output with the page.
func (page tutorial) check(t *testing.T, shell *program) {
	t.Helper()
	select {
	case <-shell.ended:
	case <-time.After(scriptTimeout):
		_ = syscall.Kill(-shell.cmd.Process.Pid, syscall.SIGKILL) // the group includes the replicas
		t.Fatal("the script did not finish")
	}

	want := strings.ReplaceAll(regexp.QuoteMeta(page.output), `\.\.\.`, `(?s:.*?)`)
	require.Regexp(t, "^"+want+"$", shell.stdout.String())
	require.Zero(t, shell.cmd.ProcessState.ExitCode())
}

// tutorial is the content of a page's code blocks. In output, "..." stands for any text.
type tutorial struct{ application, script, output string }

func parseTutorial(markdown string) tutorial {
	var page tutorial
	language := ""
	for line := range strings.Lines(markdown) {
		switch {
		case strings.HasPrefix(line, "```"):
			language = strings.Trim(line, "`\n")
		case language == "python", language == "go":
			page.application += line
		case language == "sh":
			page.script += line
		case language == "console" && strings.HasPrefix(line, "$ "):
			page.script += strings.TrimPrefix(line, "$ ")
		case language == "console":
			page.output += line
		}
	}
	return page
}

// withFreePorts replaces the ports of the tutorial's replicas.
func withFreePorts(t *testing.T, text string) string {
	t.Helper()
	var ports []string
	for _, addr := range porttest.Addrs(t, 3) {
		_, port, _ := strings.Cut(addr, ":")
		ports = append(ports, port)
	}
	return strings.NewReplacer("8081", ports[0], "8082", ports[1], "8083", ports[2]).Replace(text)
}
