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
	skipIfShort(t)
	t.Parallel()
	self, err := os.Executable()
	require.NoError(t, err)
	direct := []string{"--append", "POST /{key}", "--read", "GET /{key}"}
	for _, c := range []struct {
		bug, faults string
		api         []string
		code        int
		want        string
	}{
		{"none", "owner", direct, exitPass, "PASS"},
		{"ignores-the-store", "store-slow", slices.Concat(direct, []string{"--store", "http://127.0.0.1:1"}), exitError, "had no effect"},
		{"ignores-errors", "store-unmounted", slices.Concat(direct, []string{"--store", "dir"}), exitFail, "application lost"},
		{"caches-not-found", "terminate-owner", direct, exitFail, "before any fault"},
		{"races", "terminate-owner", direct, exitFail, "before any fault"},
		{"acknowledges-early", "kill-owner", []string{"--adapter", self + " service adapter"}, exitFail, "application lost"},
		{"writes-without-epoch", "pause-owner", direct, exitFail, "application lost"},
	} {
		t.Run(c.bug, func(t *testing.T) {
			t.Parallel()
			r := chaosWith(t, t.Context(), slices.Concat(c.api, []string{
				"--faults", c.faults, "--time", "10s", "--clients", "0", "--", "leasenode", "proxy", "--service", "tenants", "--key", "/{key}", "--ttl", "4s", "--", self, "service", c.bug,
			})...)
			r.expect(t, c.code, c.want)
			require.Regexp(t, `\n(PASS|FAIL|INCONCLUSIVE): .*\n$`, r.stdout+r.stderr, "the verdict comes last")

			// The run starts with the keys k00 to k15. A faulty service may have no file for a later one.
			recorded, err := os.ReadFile(filepath.Join(r.dir, historyFile))
			require.NoError(t, err)
			require.True(t, strings.Contains(string(recorded), `"k16x`), "keys are created during the faults")
		})
	}
}

// runService serves a file per key: POST appends to it, and GET returns it. bug selects a defect:
//
//   - caches-not-found: the read after one that found nothing also returns nothing.
//   - races: concurrent writes replace the file without a lock.
//   - acknowledges-early: it responds before it writes.
//   - writes-without-epoch: it replaces the whole file, so a former owner overwrites its successor.
//
// It always ignores write errors and never uses S3, so the other names need no code. As "adapter", it instead
// forwards /REPLICA/KEY to that replica.
func runService(bug string) error {
	var locks, notFound sync.Map
	return http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if bug == "adapter" {
			(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.Out.URL, _ = url.Parse("http:/" + r.In.URL.Path) }}).ServeHTTP(w, r)
			return
		}
		name := os.Getenv("LEASENODE_RESOURCE") + r.URL.Path
		lock, _ := locks.LoadOrStore(name, new(sync.Mutex))
		if bug != "races" {
			lock.(*sync.Mutex).Lock()
			defer lock.(*sync.Mutex).Unlock()
		}
		value, _ := io.ReadAll(r.Body)
		values, _ := os.ReadFile(name)
		store := func() {
			file, _ := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
			_, _ = file.Write(value)
			_ = file.Close()
		}
		switch {
		case r.Method == http.MethodGet && bug == "caches-not-found":
			_, cached := notFound.LoadAndDelete(name)
			if values == nil {
				notFound.Store(name, true)
			}
			if !cached {
				_, _ = w.Write(values)
			}
		case r.Method != http.MethodPost:
			_, _ = w.Write(values)
		case bug == "acknowledges-early":
			time.AfterFunc(300*time.Millisecond, store)
		case bug == "writes-without-epoch", bug == "races":
			time.Sleep(100 * time.Millisecond) // an upload
			_ = os.WriteFile(name, append(values, value...), 0o600)
		default:
			store()
		}
	}))
}
