package compat_test

import (
	"database/sql"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// A deployment is a recipe's replicas, with their cluster and store. A "release" is a directory with the recipe's code.
type deployment struct {
	t       *testing.T
	recipe  recipe
	cluster *clustertest.Cluster
	store   string
	client  *http.Client
	server  string // if not empty, this shell command replaces the recipe's server

	mu     sync.Mutex
	listed []*recipeReplica // those that get requests
}

type recipeReplica struct {
	*proccluster.Process
	addr, tempDir string
}

func newDeployment(t *testing.T, binary string, r recipe) *deployment {
	dataDir, store := memdir.New(t), memdir.New(t) // first, so that they are removed after the processes stop
	cluster := clustertest.New(t, binary, 1)
	cluster.Nodes[0].DataDir = dataDir
	cluster.StartAll()
	cluster.AwaitServing()
	client := &http.Client{Timeout: clustertest.Timeout, Transport: &http.Transport{DisableKeepAlives: true}}
	return &deployment{t: t, recipe: r, cluster: cluster, store: store, client: client}
}

// copyRecipe returns a new release.
func (d *deployment) copyRecipe() string {
	source, release := "./testdata/recipes/"+d.recipe.name, d.t.TempDir()
	require.NoError(d.t, os.CopyFS(release, os.DirFS(source)))
	for _, name := range []string{"package.json", "node_modules"} {
		path, err := filepath.Abs(filepath.Join("testdata", name))
		require.NoError(d.t, err)
		require.NoError(d.t, os.Symlink(path, filepath.Join(release, name)))
	}
	if d.recipe.compiled {
		output, err := exec.Command("go", "build", "-o", filepath.Join(release, "notes"), source).CombinedOutput()
		require.NoError(d.t, err, "%s", output)
	}
	return release
}

// guideCommand returns the command in the recipe's section that begins with prefix, with additional flags.
func (d *deployment) guideCommand(prefix, release string, flags []string) proccluster.Command {
	section := find(d.t, `(?s)\n## `+regexp.QuoteMeta(d.recipe.section)+`\n(.*?)\n## `, readFile(d.t, recipesGuidePath))
	script := strings.NewReplacer(
		prefix, `exec "$0"`+strings.TrimPrefix(prefix, "leasenode"),
		" -- ", ` "$@" -- `, // a repeated flag overrides the guide's
		"/mnt/notes", d.store,
	).Replace(find(d.t, "(?s)```sh\n("+prefix+" .*?)```", section))
	if ours, _, _ := strings.Cut(script, " -- "); d.server != "" {
		script = ours + " -- sh -c 'exec " + d.server + "'"
	}
	args := []string{"-c", script, d.cluster.Binary, "--endpoints", d.cluster.Endpoints()[0]}
	return proccluster.Command{Name: prefix, Dir: release, Path: "sh", Args: append(args, flags...)}
}

// startReplica waits until the replica is ready, and then sends it requests.
func (d *deployment) startReplica(release string, flags ...string) *recipeReplica {
	r := &recipeReplica{addr: d.cluster.FreeAddr(), tempDir: memdir.New(d.t)}
	metricsAddr := d.cluster.FreeAddr()
	flags = append(flags, "--listen", r.addr, "--metrics-addr", metricsAddr, "--shutdown-delay", "1s")
	command := d.guideCommand("leasenode proxy", release, flags)
	command.Env = append(os.Environ(), "TMPDIR="+r.tempDir)
	r.Process = start(d.t, command)
	polltest.Eventually(d.t, clustertest.Timeout, "a replica to be ready", func() bool {
		require.True(d.t, r.Running(), "the replica has exited")
		response, err := d.client.Get("http://" + metricsAddr + "/readyz")
		return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
	})
	d.mu.Lock()
	defer d.mu.Unlock()
	d.listed = append(d.listed, r)
	return r
}

func (d *deployment) unlist(r *recipeReplica) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.listed = slices.DeleteFunc(d.listed, func(other *recipeReplica) bool { return other == r })
}

// deploy replaces the replicas one by one.
func (d *deployment) deploy(release string) {
	for _, old := range slices.Clone(d.listed) { // only this goroutine changes it
		d.startReplica(release)
		d.unlist(old)
		require.NoError(d.t, old.Stop(shutdownTimeout))
		assert.Zero(d.t, old.ExitCode(), old.ExitReason())
	}
}

// post sends a request to any replica. It is safe for concurrent use.
func (d *deployment) post(tenant, path, body string) (status int, err error) {
	d.mu.Lock()
	addr := d.listed[rand.N(len(d.listed))].addr
	d.mu.Unlock()
	request, err := http.NewRequest(http.MethodPost, "http://"+addr+path, strings.NewReader(body))
	if err != nil {
		return 0, err
	}
	request.Host = tenant + ".example.com"
	request.Header.Set("Content-Type", "text/plain")
	response, err := d.client.Do(request)
	if err != nil {
		return 0, err
	}
	_, err = io.Copy(io.Discard, response.Body)
	return response.StatusCode, errors.Join(err, response.Body.Close())
}

// addNote returns nil if the note was acknowledged.
func (d *deployment) addNote(tenant, note string) error {
	status, err := d.post(tenant, "/notes", note)
	if err == nil && status != http.StatusNoContent {
		return fmt.Errorf("%s: status %d", tenant, status)
	}
	return err
}

// database runs "leasenode database", and returns its output.
func (d *deployment) database(args ...string) string {
	command := exec.Command(d.cluster.Binary, slices.Concat([]string{"database"}, args, []string{"--sqlite", d.store})...)
	command.Env = append(os.Environ(), "LEASENODE_ENDPOINTS="+d.cluster.Endpoints()[0])
	output, err := command.CombinedOutput()
	require.NoError(d.t, err, "%s", output)
	return string(output)
}

// export returns a file with what the store has of a tenant.
func (d *deployment) export(tenant string) string {
	path := filepath.Join(d.t.TempDir(), "export.db")
	d.database("export", "notes/"+tenant, path)
	return path
}

func (r *recipeReplica) localCopies(t *testing.T) []string {
	paths, err := filepath.Glob(filepath.Join(r.tempDir, "leasenode-sqlite-*/*/*/db.sqlite"))
	require.NoError(t, err)
	return paths
}

func (r *recipeReplica) awaitNoTenants(t *testing.T) {
	polltest.Eventually(t, clustertest.Timeout, "all tenants to stop", func() bool {
		dirs, err := filepath.Glob(filepath.Join(r.tempDir, "leasenode-sqlite-*/*/*"))
		return err == nil && len(dirs) == 0
	})
}

// openFiles returns the files that the replica's processes have open, including deleted ones. It omits sockets and
// pipes, because the proxy keeps a varying number of idle connections.
func (r *recipeReplica) openFiles() (paths []string) {
	processes, _ := r.Tree()
	for _, process := range processes {
		links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", process.Pid))
		for _, link := range links {
			if path, err := os.Readlink(link); err == nil && filepath.IsAbs(path) {
				paths = append(paths, path)
			}
		}
	}
	return paths
}

// diskBytes returns the size of the files in the replica's TMPDIR.
func (r *recipeReplica) diskBytes(t *testing.T) (total int64) {
	require.NoError(t, filepath.Walk(r.tempDir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() {
			total += info.Size()
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}))
	return total
}

// hasAuthor reports whether a database has the column that the recipes' second migration adds.
func hasAuthor(path string) bool {
	names, _ := selectStrings(path, "SELECT name FROM pragma_table_info('notes')")
	return slices.Contains(names, "author")
}

func selectStrings(path, query string) (values []string, err error) {
	db, err := sql.Open("sqlite", "file:"+path+"?mode=ro")
	if err != nil {
		return nil, err
	}
	defer db.Close()
	rows, err := db.Query(query)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		var value string
		if err := rows.Scan(&value); err != nil {
			return nil, err
		}
		values = append(values, value)
	}
	return values, rows.Err()
}
