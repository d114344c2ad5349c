package compat_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/internal/test/seaweed"
)

// operator runs the commands of a page in a directory of its own.
type operator struct {
	t       *testing.T
	dir     string
	env     []string
	cluster *clustertest.Cluster
	// commands has the page's by heading, and unused those that have not run.
	commands, unused map[string]string
}

func newOperator(t *testing.T, page string) *operator {
	if !*enabled {
		t.Skip("make test-compat runs it")
	}
	t.Parallel()
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	var binaries proctest.Binaries
	t.Cleanup(func() { assert.NoError(t, binaries.Remove()) })
	binary := binaries.Leasenode(t)
	o := operatorWith(t, binary)
	for section := range strings.SplitSeq(string(text), "\n## ") {
		heading, _, _ := strings.Cut(section, "\n")
		for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
			o.commands[heading] += block[1]
			o.unused[heading] = block[1]
		}
	}
	t.Cleanup(func() { assert.True(t, t.Failed() || len(o.unused) == 0, "not run: %v", o.unused) })
	o.useCluster(clustertest.Start(t, binary, 1))
	return o
}

// operatorWith returns an operator that has binary in its PATH, but no page and no cluster yet.
func operatorWith(t *testing.T, binary string) *operator {
	env := append(os.Environ(), "PATH="+filepath.Dir(binary)+string(os.PathListSeparator)+os.Getenv("PATH"))
	return &operator{t: t, dir: t.TempDir(), env: env, commands: map[string]string{}, unused: map[string]string{}}
}

func (o *operator) useCluster(c *clustertest.Cluster) {
	o.cluster = c
	o.env = append(o.env, "LEASENODE_ENDPOINTS="+c.Endpoints()[0])
}

func (o *operator) command(heading string) string {
	require.Contains(o.t, o.commands, heading)
	delete(o.unused, heading)
	return o.commands[heading]
}

// try runs a script, and confirms whatever it asks.
func (o *operator) try(script string) (output string, err error) {
	cmd := exec.CommandContext(o.t.Context(), "sh", "-ec", script)
	cmd.Dir = o.dir
	cmd.Env = o.env
	cmd.Stdin = strings.NewReader("yes\n")
	combined, err := cmd.CombinedOutput()
	return string(combined), err
}

func (o *operator) shell(script string) string {
	o.t.Helper()
	output, err := o.try(script)
	require.NoError(o.t, err, "%s\n%s", script, output)
	return output
}

func (o *operator) do(heading string) string {
	o.t.Helper()
	return o.shell(o.command(heading))
}

// proxyProcess is a replica that an operator has started.
type proxyProcess struct {
	*proccluster.Process
	t    *testing.T
	addr string
}

// startProxy runs a command that has the placeholder :8080.
func (o *operator) startProxy(command string) proxyProcess {
	addr := o.cluster.FreeAddr()
	flags := addr + " --shutdown-delay 0 --endpoints " + o.cluster.Endpoints()[0]
	script := "exec " + strings.Replace(command, ":8080", flags, 1)
	env := append(o.env, "TMPDIR="+o.t.TempDir())
	process := start(o.t, proccluster.Command{Name: addr, Dir: o.dir, Path: "sh", Args: []string{"-c", script}, Env: env})
	polltest.Eventually(o.t, clustertest.Timeout, "the proxy to serve", func() bool {
		require.True(o.t, process.Running(), process.Output())
		return strings.Contains(process.Output(), "proxy: serving")
	})
	return proxyProcess{process, o.t, addr}
}

// send repeats a request while the proxy has not executed it. It is a POST if it has a body.
func (p proxyProcess) send(host, path, body string) (status int, response string) {
	polltest.Eventually(p.t, clustertest.Timeout, "a response for "+host+path, func() bool {
		method := http.MethodGet
		if body != "" {
			method = http.MethodPost
		}
		request, err := http.NewRequestWithContext(p.t.Context(), method, "http://"+p.addr+path, strings.NewReader(body))
		require.NoError(p.t, err)
		request.Host = host
		r, err := http.DefaultClient.Do(request)
		require.NoError(p.t, err)
		defer r.Body.Close()
		text, err := io.ReadAll(r.Body)
		require.NoError(p.t, err)
		status, response = r.StatusCode, string(text)
		return status != http.StatusServiceUnavailable
	})
	return status, response
}

func (p proxyProcess) addNote(tenant, note string) {
	status, response := p.send("", "/tenants/"+tenant+"/notes", note)
	require.Equal(p.t, http.StatusNoContent, status, response)
}

func (p proxyProcess) notes(tenant string) string {
	_, response := p.send("", "/tenants/"+tenant+"/notes", "")
	var notes []string
	require.NoError(p.t, json.Unmarshal([]byte(response), &notes), response)
	return strings.Join(notes, ",")
}

func (p proxyProcess) stop() { require.NoError(p.t, p.Stop(shutdownTimeout)) }

func TestOperationsPage(t *testing.T) {
	o := newOperator(t, "../../../docs/guides/operate-databases.md")
	s3, err := seaweed.Start(t.Context(), t.TempDir())
	require.NoError(t, err)
	t.Cleanup(s3.Stop)
	app, err := filepath.Abs("../../../examples/python/app.py")
	require.NoError(t, err)
	o.env = append(o.env, s3.Env(s3.URL)...)
	o.env = append(o.env, "STORE=store", "BACKUP=backup", "RECOVERED=recovered", "BUCKET="+s3.Bucket, "AWS_CA_BUNDLE=",
		"RCLONE_CONFIG_S3_TYPE=s3", "RCLONE_CONFIG_S3_PROVIDER=SeaweedFS", "RCLONE_CONFIG_S3_ENV_AUTH=true",
		"RCLONE_CONFIG_S3_ENDPOINT="+s3.URL)
	serve := func(store string) proxyProcess {
		o.env = append(o.env, "STORE="+store)
		return o.startProxy(`leasenode proxy --service notes --listen :8080 --key '/tenants/{key}/' --sqlite "$STORE" -- python3 ` + app)
	}
	const odd = ".a&b=$c+d:e@f%20g" // each kind of character that a key can have
	p := serve("store")
	for _, tenant := range []string{"acme", "globex", odd} {
		p.addNote(tenant, "a")
	}
	const query = `leasenode database exec notes/acme --sqlite "$STORE" -- sh -c 'sqlite3 "$LEASENODE_DATABASE" "%s"'`
	o.shell(fmt.Sprintf(query, "INSERT INTO notes VALUES (zeroblob(0))"))

	o.do("List the tenants")
	require.Equal(t, "3\n", o.shell("wc -l < tenants.txt"))
	o.do("Migrate all tenants")
	require.Equal(t, "by_body\n", o.shell(fmt.Sprintf(query, ".indexes")))
	o.do("Run a nightly job on each tenant")
	require.Equal(t, "a", p.notes("acme"))
	counts := o.do("Query all tenants")
	for _, tenant := range []string{"acme", "globex", odd} {
		require.Contains(t, counts, "notes/"+tenant+" 1\n")
	}

	uploads := strings.Split(strings.TrimSpace(o.do("Find a bad write")), "\n")
	o.env = append(o.env, "BEFORE="+strings.Fields(uploads[len(uploads)-1])[0])
	o.shell(fmt.Sprintf(query, "DELETE FROM notes"))
	p.addNote("acme", "later")
	o.do("Undo a bad DELETE")
	require.Equal(t, "later,a", p.notes("acme"))
	o.shell(fmt.Sprintf(query, "DELETE FROM notes WHERE rowid = 1"))

	const check = "Check that all tenants can be restored"
	require.Equal(t, 3, strings.Count(o.do(check), "exported"))
	o.do("Back up the store")
	o.shell("STORE=$BACKUP\n" + o.command(check))
	o.shell(`cp -R "$BACKUP" damaged; for file in damaged/tenants/t-acme-*/*.ltx; do truncate -s 200 "$file"; done`)
	_, err = o.try("STORE=damaged\n" + o.command(check))
	require.ErrorContains(t, err, "exit status 123")
	_, err = o.try("rm -r damaged/tenants/t-acme-*; STORE=damaged; set +e\n" + o.command("List the tenants") + o.command(check))
	require.Error(t, err)

	p.addNote("acme", "b")
	o.do("Recover one tenant from a backup")
	require.Equal(t, "a", p.notes("acme"))

	p.addNote(odd, "b")
	o.do("Erase a tenant")
	p.stop()
	require.Contains(t, o.do("Recover all tenants from a backup"), "ERASED for notes/globex")
	p = serve("recovered")
	require.Equal(t, "a", p.notes(odd))
	require.Empty(t, p.notes("globex"))

	p.addNote(odd, "c")
	p.stop()
	require.Contains(t, o.do("Move the store"), "has no other data")
	bucket := "s3://" + s3.Bucket + "/notes"
	p = serve(bucket)
	p.addNote(odd, "d")

	o.cluster.KillAll()
	require.Contains(t, o.do("List the tenants"), "warning")
	o.useCluster(clustertest.Start(t, o.cluster.Binary, 1))
	o.do("Replace a lost cluster")
	p = serve(bucket)
	require.Equal(t, "a,c,d", p.notes(odd))
	require.Equal(t, "a", p.notes("acme"))
}

func TestProcessPerTenant(t *testing.T) {
	const example = "../../../examples/process"
	o := newOperator(t, example+"/README.md")
	source, err := filepath.Abs(example)
	require.NoError(t, err)
	build, serve, _ := strings.Cut(o.command("Run it"), "\n")
	o.shell(strings.Replace(build, "go build -o launcher", fmt.Sprintf(`go build -C %s -o "$PWD/launcher"`, source), 1))
	first := o.startProxy(serve)
	create := strings.ReplaceAll(o.command("Create a tenant"), ":8080", first.addr[strings.LastIndex(first.addr, ":"):])
	require.Equal(t, 2, strings.Count(o.shell(create), `"message":"hello"`))
	o.shell("rm template.db\n" + strings.NewReplacer("acme", "globex", "hello", "other").Replace(create))
	status, _ := first.send("invented.localhost", "/news/json?poll=1", "")
	require.Equal(t, http.StatusNotFound, status)

	check := func(p proxyProcess, tenant string, want ...string) {
		t.Helper()
		var response string
		polltest.Eventually(t, clustertest.Timeout, "the program to respond", func() (ok bool) {
			status, response = p.send(tenant+".localhost", "/news/json?poll=1", "")
			return status == http.StatusOK
		})
		var messages []string
		for _, match := range regexp.MustCompile(`"message":"(\w+)"`).FindAllStringSubmatch(response, -1) {
			messages = append(messages, match[1])
		}
		require.ElementsMatch(t, want, messages)
	}
	processes, _ := first.Tree()
	killed := 0
	for _, process := range processes {
		if name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", process.Pid)); string(name) == "ntfy\n" {
			require.NoError(t, process.Kill())
			killed++
		}
	}
	require.Equal(t, 2, killed)
	check(first, "acme", "hello")

	status, _ = first.send("acme.localhost", "/news", "again")
	require.Equal(t, http.StatusOK, status)
	require.NoError(t, first.Kill())
	second := o.startProxy(serve)
	check(second, "acme", "hello", "again")
	check(second, "globex", "other")

	second.stop()
	careless := o.startProxy(strings.Replace(serve, "$HOST:$PORT", ":$PORT", 1))
	polltest.Eventually(t, clustertest.Timeout, "the program to be refused", func() bool {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+careless.addr+"/v1/health", nil)
		require.NoError(t, err)
		request.Host = "acme.localhost"
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.NotEqual(t, http.StatusOK, response.StatusCode)
		return strings.Contains(careless.Output(), "must listen only on $HOST")
	})
}
