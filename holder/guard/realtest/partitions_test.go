package realtest_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The guide's program runs on three workers, of which one loses its database.
func TestGuideSharesPartitionsAmongWorkers(t *testing.T) {
	d := postgreSQL(t)
	blocks := guideBlocks(t)
	worker := buildWorker(t, blocks[0], blocks[1])
	leasenode := filepath.Join(os.Getenv("LEASENODE_TEST_BIN"), "leasenode")
	cluster := "LEASENODE_ENDPOINTS=" + startCluster(t, leasenode)
	run(t, "", []string{"DATABASE_URL=" + d.source}, worker, "migrate")
	var isCutOff atomic.Bool
	for _, source := range []string{d.source, d.source, d.behindRelay(t, &isCutOff)} {
		startProcess(t, []string{cluster, "DATABASE_URL=" + source}, worker)
	}

	type replica struct {
		Owner string
		Keys  int
	}
	status := func() []replica {
		var status struct{ Replicas []replica }
		cmd := exec.CommandContext(t.Context(), leasenode, "service", "status", "jobs", "-o", "json")
		cmd.Env = []string{cluster}
		output, _ := cmd.Output() // fails until a worker has joined
		_ = json.Unmarshal(output, &status)
		return status.Replicas
	}
	db := d.connect(t)
	work := func(jobs int) {
		_, err := db.ExecContext(t.Context(), "INSERT INTO jobs (partition) SELECT 'jobs/' || n % 64 FROM generate_series(1, $1) n", jobs)
		require.NoError(t, err)
		await(t, func() (isDone bool) {
			require.NoError(t, db.QueryRowContext(t.Context(), "SELECT NOT EXISTS (SELECT FROM jobs)").Scan(&isDone))
			return isDone
		})
	}
	await(t, func() bool { return len(slices.DeleteFunc(status(), func(r replica) bool { return r.Keys < 15 })) == 3 })
	for _, r := range status() {
		require.Contains(t, run(t, "", []string{cluster}, leasenode, "service", "move", "jobs/7", "--to", r.Owner), r.Owner)
	}
	work(1000)
	isCutOff.Store(true)
	began := time.Now()
	work(64)
	t.Log("each partition has done a job", time.Since(began), "after the cut")

	var results, distinct int
	require.NoError(t, db.QueryRowContext(t.Context(), "SELECT count(*), count(DISTINCT job) FROM results").Scan(&results, &distinct))
	require.Equal(t, []int{1064, 1064}, []int{results, distinct})
}

func TestGuideChaosRunFailsOnlyWithoutTheGuard(t *testing.T) {
	blocks := guideBlocks(t)
	guarded := blocks[0]
	for old, edited := range map[string]string{
		"import (":                    `import ("` + module + `/jepsen-like/reporter"`,
		"(found bool, err error) {\n": "(found bool, err error) {\n" + blocks[3],
		"return true, tx.Commit()":    blocks[2],
	} {
		i := strings.LastIndex(guarded, old)
		require.Positive(t, i, old)
		guarded = guarded[:i] + edited + guarded[i+len(old):]
	}
	unguarded := regexp.MustCompile(`(?s)if err := sqlguard.PostgreSQL.Check.*?}|"\S+/holder/guard"`).ReplaceAllString(guarded, "")

	for _, c := range []struct {
		name, source, output string
		exitCode             int
	}{
		{"guarded", guarded, "PASS: the application", 0},
		{"unguarded", unguarded, `the resource accepted token \d+ .* after token \d+`, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			d := postgreSQL(t)
			worker, env := buildWorker(t, c.source, "package main"), []string{"DATABASE_URL=" + d.source}
			run(t, "", env, worker, "migrate")
			_, err := d.connect(t).ExecContext(t.Context(),
				"INSERT INTO jobs (partition) SELECT 'jobs/' || n % 64 FROM generate_series(1, 200000) n")
			require.NoError(t, err)

			harness := exec.CommandContext(t.Context(), filepath.Join(os.Getenv("LEASENODE_TEST_BIN"), "jepsen-like"),
				"--workload-command", worker, "--out", filepath.Join(t.TempDir(), "run"))
			harness.Env = append(os.Environ(), env...)
			output, err := harness.CombinedOutput()
			assert.Equal(t, c.exitCode, harness.ProcessState.ExitCode(), "%v\n%s", err, output)
			assert.Regexp(t, c.output, string(output))
		})
	}
}

const module, root = "github.com/leasenode/leasenode", "../../.."

func readFromRoot(t *testing.T, path string) string {
	content, err := os.ReadFile(filepath.Join(root, path))
	require.NoError(t, err)
	return string(content)
}

// guideBlocks returns the guide's program, its test, and the end and the beginning of doJob for a chaos test.
func guideBlocks(t *testing.T) (blocks []string) {
	for _, match := range regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(readFromRoot(t, "docs/guides/partitions.md"), -1) {
		blocks = append(blocks, match[1])
	}
	require.Len(t, blocks, 4)
	return blocks
}

// buildWorker runs a program's test, and returns its binary.
func buildWorker(t *testing.T, source, test string) string {
	clone, err := filepath.Abs(root)
	require.NoError(t, err)
	driver := regexp.MustCompile(`github.com/jackc/pgx/v5 \S+`).FindString(readFromRoot(t, "holder/guard/realtest/go.mod"))
	project := t.TempDir()
	for name, content := range map[string]string{
		"go.mod":       fmt.Sprintf("module worker\ngo 1.27.0\nrequire %s v0.0.0\nreplace %[1]s => %q\nrequire %s\n", module, clone, driver),
		"go.sum":       readFromRoot(t, "go.sum") + readFromRoot(t, "holder/guard/realtest/go.sum"), // so that the module cache is enough
		"main.go":      source,
		"main_test.go": test,
	} {
		require.NoError(t, os.WriteFile(filepath.Join(project, name), []byte(content), 0o600))
	}
	env := []string{"GOWORK=off"}
	run(t, project, env, "go", "test", "-mod=mod", "-vet=off", ".")
	run(t, project, env, "go", "build", "-mod=mod", "-o", "worker", ".")
	return filepath.Join(project, "worker")
}

func run(t *testing.T, dir string, env []string, path string, args ...string) string {
	cmd := exec.CommandContext(t.Context(), path, args...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
	output, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", output)
	return string(output)
}

// startProcess returns the output of a process, which gets SIGTERM at the end of the test.
func startProcess(t *testing.T, env []string, path string, args ...string) io.Reader {
	cmd := exec.Command(path, args...)
	cmd.Env, cmd.Stderr = append(os.Environ(), env...), t.Output()
	output, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		assert.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
		assert.NoError(t, cmd.Wait())
	})
	return output
}

func startCluster(t *testing.T, leasenode string) (endpoints string) {
	output := startProcess(t, nil, leasenode, "dev", "--data-dir", t.TempDir(), "--api-port", "0", "-o", "json")
	var ready struct{ Endpoints []string }
	require.NoError(t, json.NewDecoder(bufio.NewReader(output)).Decode(&ready))
	return strings.Join(ready.Endpoints, ",")
}

func await(t *testing.T, condition func() bool) {
	require.Eventually(t, condition, 3*time.Minute, 100*time.Millisecond)
}

// behindRelay returns a connection string whose connections go silent once isCutOff is set.
func (d database) behindRelay(t *testing.T, isCutOff *atomic.Bool) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var relays sync.WaitGroup
	t.Cleanup(relays.Wait)
	context.AfterFunc(t.Context(), func() { _ = listener.Close() })
	forward := func(to, from net.Conn) {
		context.AfterFunc(t.Context(), func() { _ = from.Close() })
		buffer := make([]byte, 32<<10)
		for n, err := from.Read(buffer); err == nil && !isCutOff.Load(); n, err = from.Read(buffer) {
			_, _ = to.Write(buffer[:n])
		}
	}
	relays.Go(func() {
		for worker, err := listener.Accept(); err == nil; worker, err = listener.Accept() {
			server, err := net.Dial("unix", filepath.Join(d.dir, ".s.PGSQL.5432"))
			if assert.NoError(t, err) {
				relays.Go(func() { forward(server, worker) })
				relays.Go(func() { forward(worker, server) })
			}
		}
	})
	return fmt.Sprintf("postgres://test@%v/postgres?sslmode=disable", listener.Addr())
}
