package main

import (
	"database/sql"
	"fmt"
	"io"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/testcluster"
)

// These tests run "leasenode proxy --sqlite" with an application that stores notes, usually single letters, for
// the tenant k. A response is compared as "STATUS BODY", so "200 ab" means that the database has the notes a and
// b. Renaming the store's directory makes uploads fail.

// notesService is a real cluster, and a store in a directory.
type notesService struct {
	t              *testing.T
	cluster        *testcluster.Cluster
	store, tempDir string
}

func newNotesService(t *testing.T) *notesService {
	t.Parallel()
	return &notesService{t, startNode(t), filepath.Join(t.TempDir(), "store"), t.TempDir()}
}

func (s *notesService) run(args ...string) outcome {
	return launch(s.t, append(args, "--endpoints", strings.Join(s.cluster.Endpoints(), ","))...).finish(s.t)
}

// notesProxy is a real proxy. Its application stores the query of each request as a note, and returns all notes.
type notesProxy struct {
	*proxied
	database    atomic.Value // the path in the latest request
	startStatus atomic.Int64 // of the start callback, unless it is 0
}

func (s *notesService) startProxy(flags ...string) *notesProxy {
	flags = append([]string{"--sqlite", s.store, "--grace-period", "0", "--sqlite-timeout", "1h"}, flags...)
	p := &notesProxy{proxied: launchProxyIn(s.t, s.cluster, s.tempDir, flags...)}
	p.serve(p)
	p.awaitReady()
	return p
}

func (p *notesProxy) connect() *sql.DB {
	db, _ := sql.Open("sqlite", p.database.Load().(string)+"?_pragma=busy_timeout(30000)")
	return db
}

// add stores a note, unless it is empty. It returns all notes, or the text of an error.
func (p *notesProxy) add(note string) (notes string) {
	db := p.connect()
	defer db.Close()
	_, err := db.Exec("CREATE TABLE IF NOT EXISTS notes (body); INSERT INTO notes SELECT ?1 WHERE ?1 != ''", note)
	if err == nil {
		err = db.QueryRow("SELECT coalesce(group_concat(body, ''), '') FROM notes").Scan(&notes)
	}
	if err != nil {
		return err.Error()
	}
	return notes
}

// ServeHTTP is the application. The query is the note to add, and the last element of the path selects the
// response:
//
//	hook    A callback of the proxy. It adds the note "(start)" or "(stop)".
//	stream  Sends the header, and adds the note only when p.proceed lets it.
//	sized   The same, with a Content-Length.
//	socket  The same, after an upgrade to a WebSocket.
//	large   Sends largeBody, with the notes in a trailer.
func (p *notesProxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Leasenode-Key") == "" {
		return
	}
	p.database.Store(r.Header.Get("Leasenode-Database"))
	switch path.Base(r.URL.Path) {
	case "hook":
		p.add("(" + r.Header.Get("Leasenode-Event") + ")")
		if status := p.startStatus.Load(); status != 0 && r.Header.Get("Leasenode-Event") == "start" {
			w.WriteHeader(int(status))
		}
	case "sized":
		w.Header().Set("Content-Length", "1")
		w.Header().Set("Content-Type", "text/event-stream") // so that the proxy flushes the header
		fallthrough
	case "stream":
		w.(http.Flusher).Flush()
		<-p.proceed
		fmt.Fprint(w, p.add(r.URL.RawQuery))
	case "socket":
		conn, _, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		fmt.Fprint(conn, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		<-p.proceed
		fmt.Fprint(conn, p.add(r.URL.RawQuery))
	case "large":
		w.Header().Set("Trailer", "Notes")
		notes := p.add(r.URL.RawQuery)
		fmt.Fprint(w, largeBody())
		w.Header().Set("Notes", notes)
	default:
		fmt.Fprint(w, p.add(r.URL.RawQuery))
	}
}

func largeBody() string { return strings.Repeat("1234567", 300_000) }

// note adds a note through the proxy, and returns the response. An empty note only reads.
func (p *notesProxy) note(note string) string { return p.get(p.url + "/t/k/notes?" + note) }

// begin returns a response whose header has arrived.
func (p *notesProxy) begin(target string) *http.Response {
	r, _ := http.NewRequestWithContext(p.t.Context(), http.MethodGet, p.url+"/t/k/"+target, nil)
	if strings.HasPrefix(target, "socket") {
		r.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}}
	}
	response, err := p.http.Transport.RoundTrip(r)
	require.NoError(p.t, err)
	p.t.Cleanup(func() { _ = response.Body.Close() })
	return response
}

// awaitNotes retries for as long as the proxy says that it has not executed the request.
func (p *notesProxy) awaitNotes() (response string) {
	p.await("the tenant is served", func() bool {
		response = p.note("")
		return !strings.HasPrefix(response, "503")
	})
	return response
}

// The proxy holds output back until the commits before it are stored. Here the store fails after the header has
// been sent, and then the application commits. Nothing of the body may reach the client.
func TestOutputGateHoldsEveryKindOfResponse(t *testing.T) {
	for _, kind := range []string{"stream", "sized", "socket"} {
		t.Run(kind, func(t *testing.T) {
			s := newNotesService(t)
			p := s.startProxy("--sqlite-timeout", "100ms")
			response := p.begin(kind + "?a")
			require.NoError(t, os.Rename(s.store, s.store+".away"))
			p.proceed <- struct{}{}
			output, _ := io.ReadAll(response.Body)
			require.Empty(t, output)

			// Even a read fails, because its response would reveal the note that is not stored. A new tenant cannot
			// start without the store.
			require.Regexp(t, "^502 .*could not be stored.*may have been executed", p.note(""), "a read has seen the commit")
			require.Regexp(t, "^503 .*mount it", p.get(p.url+"/t/other/notes"))
			require.Regexp(t, "sqlite_restore_failures_total [1-9]", p.get(p.metrics+"/metrics"))
			p.await("the failure is counted", func() bool {
				return !strings.Contains(p.get(p.metrics+"/metrics"), "upload_failures_total 0")
			})

			// The shutdown fails, and blames the store.
			p.terminate(t)
			result := p.finish(t)
			require.Equal(t, exitFailed, result.code, "the shutdown has discarded a commit")
			require.Regexp(t, "not_stored.*could not be stored", result.stderr)
			require.NotRegexp(t, "not_stored.*application", result.stderr, "the store is at fault")
		})
	}
}

func TestOutputGatePassesStoredResponsesIntact(t *testing.T) {
	p := newNotesService(t).startProxy()
	close(p.proceed)
	for _, test := range []struct{ target, body, trailer string }{
		{target: "stream?a", body: "a"},
		{target: "socket?b", body: "ab"},
		{target: "large?c", body: largeBody(), trailer: "abc"},
	} {
		response := p.begin(test.target)
		body, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		require.True(t, test.body == string(body), test.target)
		require.Equal(t, test.trailer, response.Trailer.Get("Notes"))
	}
}

func TestProxyMetricsMatchDocumentation(t *testing.T) {
	p := newNotesService(t).startProxy("--alarm", "/alarm")
	require.Equal(t, "200 a", p.note("a"))
	require.Contains(t, p.get(p.url+"/t/%20/"), "400") // so that the metrics include an error
	reference, err := os.ReadFile("../../docs/reference/metrics.md")
	require.NoError(t, err)
	metrics := p.get(p.metrics + "/metrics")
	name := regexp.MustCompile(`leasenode_proxy_\w+`)
	types := regexp.MustCompile(`# TYPE .*`).FindAllString(metrics, -1)
	documented := name.FindAllString(string(reference), -1)
	exported := name.FindAllString(fmt.Sprint(types), -1)
	require.ElementsMatch(t, documented, exported)
	require.Contains(t, metrics, "sqlite_databases 1\n")
	require.Contains(t, metrics, "sqlite_restore_seconds_count 1\n")
}

// The first start commits, and then fails. A key that is refused commits too.
func TestProxyStoresNothingOfAStartThatFails(t *testing.T) {
	s := newNotesService(t)
	p := s.startProxy("--callback", "/hook")
	p.startStatus.Store(http.StatusNotFound)
	require.Regexp(t, "^404 ", p.get(p.url+"/t/refused/notes"))
	p.startStatus.Store(http.StatusInternalServerError)
	require.Regexp(t, "^503 ", p.note("a"))
	tenants := func() []string { // beside them, a replica that has failed a start checks the store
		dirs, _ := filepath.Glob(filepath.Join(s.store, "tenants", "t-*"))
		return dirs
	}
	require.Empty(t, tenants())
	p.startStatus.Store(http.StatusOK)
	require.Equal(t, "200 (start)", p.awaitNotes())
	require.Len(t, tenants(), 1)
}

func TestProxyStoresTheCommitsOfCallbacks(t *testing.T) {
	s := newNotesService(t)
	p := s.startProxy("--callback", "/hook")
	require.Equal(t, "200 (start)a", p.note("a"))
	p.terminate(t)
	p.awaitFree("k")
	require.Equal(t, "200 (start)a(stop)", s.startProxy().note(""))
}

// The application commits during its shutdown, while the store is down. The proxy must keep the key and retry the
// upload, at least four times here, until the store is back.
func TestProxyStoresWhatTheApplicationSavesAtItsExit(t *testing.T) {
	s := newNotesService(t)
	// The script stands in for the application's process, and $RELAY passes its requests to p.ServeHTTP. On SIGTERM, it
	// prints "terminated", and stays alive until the test kills it.
	p := s.startProxy("--", "sh", "-c", "trap 'echo terminated' TERM; $RELAY & echo $$ $!; wait; exec sleep 1000")
	defer close(p.proceed)
	p.begin("socket") // an open request keeps the proxy from releasing the key before the application exits
	command, _ := p.pids()
	p.terminate(t)
	p.await("the application is saving", func() bool { return strings.Contains(p.stdout.String(), "terminated") })

	// The store fails. The application then commits, and exits.
	require.NoError(t, os.Rename(s.store, s.store+".away"))
	p.add("saved")
	require.NoError(t, syscall.Kill(command, syscall.SIGKILL))
	p.await("the store has failed for longer than a crash would wait", func() bool {
		return regexp.MustCompile(`upload_failures_total ([4-9]|\d\d)`).MatchString(p.get(p.metrics + "/metrics"))
	})
	require.Positive(t, p.lease("k").Remaining)

	// The store returns, and the next owner has the commit.
	require.NoError(t, os.Rename(s.store+".away", s.store))
	require.Equal(t, "200 saved", s.startProxy().awaitNotes())
}

// An application outlives its killed proxy, with the database still open. Nobody would upload its writes, so the
// next proxy with the same temporary directory must make them fail.
func TestRestartedProxyInvalidatesTheCopiesOfItsPredecessor(t *testing.T) {
	s := newNotesService(t)
	p := s.startProxy()
	require.Equal(t, "200 a", p.note("a"))
	stale := p.connect()
	defer stale.Close()

	// A proxy that starts while p is alive leaves p's database alone.
	s.startProxy()
	_, err := stale.Exec("SELECT * FROM notes")
	require.NoError(t, err, "the copies of a running proxy must stay")

	// A proxy that starts after p was killed does not.
	p.signal(t, syscall.SIGKILL)
	p.finish(t)
	s.startProxy()
	_, err = stale.Exec("INSERT INTO notes VALUES ('lost')")
	require.ErrorContains(t, err, "file is not a database")
	require.NoFileExists(t, p.database.Load().(string))
}

// A limit on the size of files fails the proxy's writes as a full disk does, and needs no mount.
func TestProxyLosesNothingWhenItsDiskIsFull(t *testing.T) {
	p := newNotesService(t).startProxy()
	limitFiles := func(bytes uint64) {
		require.NoError(t, unix.Prlimit(p.cmd.Process.Pid, unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: bytes, Max: unix.RLIM_INFINITY}, nil))
	}
	require.Equal(t, "200 a", p.note("a"))
	limitFiles(100)
	require.Regexp(t, "^502 .*could not be stored", p.note("b"))
	p.awaitFree("k")
	require.Regexp(t, "^503 .*the database is unavailable", p.note("c"))
	limitFiles(unix.RLIM_INFINITY)
	require.Equal(t, "200 a", p.awaitNotes())
}

// "database import" replaces a tenant's database, and "forget" erases it. Each takes the key from the running proxy,
// which acquires it again for the next request.
func TestDatabaseCommandsTakeATenantFromItsOwner(t *testing.T) {
	testsize.Full(t, "waits for a renewal")
	s := newNotesService(t)
	p := s.startProxy("--ttl", "5s")
	file := filepath.Join(t.TempDir(), "k.db")

	// The proxy has epoch 1. Export the database with the note a, and then add b.
	require.Equal(t, "200 a", p.note("a"))
	exported := launch(t, "database", "export", "tenants/k", file, "--sqlite", s.store, "--at", "0s").finish(t)
	require.Contains(t, exported.stdout, "exported tenants/k")
	require.Equal(t, "200 ab", p.note("b"))

	// An import into the wrong store fails. The real import takes epoch 2, and undoes b. The proxy then gets epoch 3.
	importInto := func(store string) outcome {
		return s.run("database", "import", "tenants/k", file, "--sqlite", store)
	}
	require.Contains(t, importInto(t.TempDir()).stderr, "it is empty")
	require.Contains(t, importInto(s.store).stdout, "epoch 2")
	require.Equal(t, "200 a", p.note(""))

	// forget fails with a misspelled key, and without --evict. The third attempt takes epoch 4.
	require.Contains(t, s.run("forget", "tenant/k", "--evict").stderr, "check its spelling")
	require.Equal(t, exitUsage, s.run("forget", "tenants/k").code)
	require.Contains(t, s.run("forget", "tenants/k", "--evict").stdout, "epoch 4")
	p.await("the data is erased", func() bool { return !isDir(filepath.Join(s.store, "tenants")) })
	require.Equal(t, "200 ", p.note(""))
}

func TestProxyBalancesTenantsWithTheirDatabases(t *testing.T) {
	testsize.Full(t, "waits for balancing to begin")
	s := newNotesService(t)
	a := s.startProxy()
	keys := strings.Split("abcdefgh", "")
	for _, key := range keys {
		require.Equal(t, "200 "+key, a.get(a.url+"/t/"+key+"/notes?"+key))
	}
	b := s.startProxy()
	b.await("tenants move", func() bool { return !strings.Contains(b.get(b.metrics+"/metrics"), "sqlite_databases 0") })
	for _, key := range keys {
		require.Equal(t, "200 "+key, a.get(a.url+"/t/"+key+"/notes"))
	}
}

func TestDatabaseOfAFixedKeyFailsOver(t *testing.T) {
	s := newNotesService(t)
	leader := s.startProxy(fixedKeyFlag)
	require.Equal(t, "200 a", leader.get(leader.url+"/notes?a"))
	standby := s.startProxy(fixedKeyFlag)
	require.Equal(t, "200 ab", standby.get(standby.url+"/notes?b"))
	require.Nil(t, standby.database.Load())

	require.Equal(t, "main", s.exec("main", `printf %s "$LEASENODE_KEY"`).stdout, "a command must get the key before a standby")
	leader.terminate(t)
	require.Equal(t, "200 ab", standby.awaitNotes())
}

func TestTenantThatIsKeyedByAHeaderKeepsItsName(t *testing.T) {
	testsize.Full(t, "the leases of the commands have a fixed TTL")
	s := newNotesService(t)
	p := s.startProxy("--key", "X-Tenant: {key}", "--callback", "/hook")
	request, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, p.url+"/notes?a", nil)
	request.Header.Set("X-Tenant", "k")
	response, err := p.http.Do(request)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	require.Equal(t, "200 (start)a", p.note(""), "the header and the path name one tenant")

	require.Contains(t, s.succeed("get", "tenants/k").stdout, "held")
	require.Contains(t, s.succeed("history", "tenants/k").stdout, "acquire")
	require.Contains(t, s.succeed("database", "list", "tenants", "--sqlite", s.store).stdout, "tenants/k ")
	require.Equal(t, "k", s.exec("k", `printf %s "$LEASENODE_KEY"`).stdout)
	require.Contains(t, s.succeed("forget", "tenants/k", "--evict").stdout, "forgot tenants/k:")
}
