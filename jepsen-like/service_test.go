package main

import (
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Each case runs this test binary as a service with one bug, behind the proxy, under the fault that exposes it.
func TestServiceVerdicts(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	self, err := os.Executable()
	require.NoError(t, err)

	// These flags tell the harness how to reach the service, and where the service stores its data.
	direct := []string{"--append", "POST /{key}", "--read", "GET /{key}"}
	withS3Store := slices.Concat(direct, []string{"--store", "http://127.0.0.1:1"})
	withDirStore := slices.Concat(direct, []string{"--store", "dir"})
	viaAdapter := []string{"--adapter", self + " service adapter"} // see forwardToReplica

	for _, c := range []struct {
		bug, faults string
		api         []string
		code        int
		want        string
	}{
		{"none", "owner", direct, exitPass, "PASS"},
		{"ignores-the-store", "store-slow", withS3Store, exitError, "had no effect"},
		{"ignores-errors", "store-unmounted", withDirStore, exitFail, "application lost"},
		{"caches-not-found", "terminate-owner", direct, exitFail, "before any fault"},
		{"races", "terminate-owner", direct, exitFail, "before any fault"},
		{"acknowledges-early", "kill-owner", viaAdapter, exitFail, "application lost"},
		{"writes-without-epoch", "pause-owner", direct, exitFail, "application lost"},
	} {
		t.Run(c.bug, func(t *testing.T) {
			t.Parallel()
			// The harness starts each replica's proxy, which in turn starts the service.
			harnessFlags := []string{"--faults", c.faults, "--time", "10s", "--clients", "0"}
			proxyCommand := []string{"--", "leasenode", "proxy", "--service", "tenants", "--key", "/{key}", "--ttl", "4s"}
			serviceCommand := []string{"--", self, "service", c.bug}
			r := chaosWith(t, t.Context(), slices.Concat(c.api, harnessFlags, proxyCommand, serviceCommand)...)
			r.expect(t, c.code, c.want)
			require.Regexp(t, `\n(PASS|FAIL|INCONCLUSIVE): .*\n$`, r.stdout+r.stderr, "the verdict comes last")

			// The run starts with the keys k00 to k15. A faulty service may have no file for a later one.
			recorded, err := os.ReadFile(filepath.Join(r.dir, historyFile))
			require.NoError(t, err)
			require.True(t, strings.Contains(string(recorded), `"k16x`), "keys are created during the faults")
		})
	}
}

// runService is the main function of this test binary if its arguments are "service adapter" or "service BUG".
func runService(mode string) error {
	addr := "127.0.0.1:" + os.Getenv("PORT")
	if mode == "adapter" {
		return http.ListenAndServe(addr, &httputil.ReverseProxy{Rewrite: forwardToReplica})
	}
	return http.ListenAndServe(addr, &fileService{bug: mode})
}

// forwardToReplica implements an adapter: a program that translates the harness's requests for a service. The
// harness requests /HOST:PORT/KEY, with the address of a replica, and this adapter requests http://HOST:PORT/KEY.
func forwardToReplica(r *httputil.ProxyRequest) {
	r.Out.URL, _ = url.Parse("http:/" + r.In.URL.Path) // the path supplies the second slash
}

// fileService serves a file per key: POST appends to it, and GET returns it. bug selects a defect:
//
//   - caches-not-found: the read after one that found nothing also returns nothing.
//   - races: concurrent writes replace the file without a lock.
//   - acknowledges-early: it responds before it writes.
//   - writes-without-epoch: it replaces the whole file, so a former owner overwrites its successor.
//
// It always ignores write errors and never uses S3, so ignores-errors and ignores-the-store need no code.
type fileService struct {
	bug      string
	locks    sync.Map // a *sync.Mutex for each file name
	notFound sync.Map // the names of the files that their latest read did not find
}

func (s *fileService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name := os.Getenv("LEASENODE_RESOURCE") + r.URL.Path // in a directory that all replicas share
	lock, _ := s.locks.LoadOrStore(name, new(sync.Mutex))
	if s.bug != "races" {
		lock.(*sync.Mutex).Lock()
		defer lock.(*sync.Mutex).Unlock()
	}

	value, _ := io.ReadAll(r.Body)
	content, _ := os.ReadFile(name)
	switch r.Method {
	case http.MethodGet:
		s.get(w, name, content)
	case http.MethodPost:
		s.post(name, content, value)
	default:
		_, _ = w.Write(content)
	}
}

// get responds with the content of a file, which is nil if the file does not exist.
func (s *fileService) get(w http.ResponseWriter, name string, content []byte) {
	if s.bug == "caches-not-found" {
		_, cached := s.notFound.LoadAndDelete(name)
		if content == nil {
			s.notFound.Store(name, true)
		}
		if cached {
			return
		}
	}
	_, _ = w.Write(content)
}

// post adds value to a file that has the given content.
func (s *fileService) post(name string, content, value []byte) {
	switch s.bug {
	case "acknowledges-early":
		time.AfterFunc(300*time.Millisecond, func() { appendToFile(name, value) })
	case "writes-without-epoch", "races":
		time.Sleep(100 * time.Millisecond) // like a slow upload, during which content can become outdated
		_ = os.WriteFile(name, append(content, value...), 0o600)
	default:
		appendToFile(name, value)
	}
}

func appendToFile(name string, value []byte) {
	file, _ := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	_, _ = file.Write(value)
	_ = file.Close()
}
