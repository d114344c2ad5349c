package faultystore_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/jepsen-like/internal/faultystore"
)

// start returns a proxy, and the bodies that reach its store.
func start(t *testing.T) (*faultystore.Proxy, chan string) {
	applied := make(chan string, 10)
	store := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		applied <- string(body)
	}))
	t.Cleanup(store.Close)
	endpoint, err := url.Parse(store.URL)
	require.NoError(t, err)
	proxy := faultystore.NewProxy(endpoint, 1)
	t.Cleanup(proxy.Close)
	return proxy, applied
}

// put returns the status of an upload, or 0 if it got no response.
func put(ctx context.Context, proxy *faultystore.Proxy) int {
	request, _ := http.NewRequestWithContext(ctx, http.MethodPut, proxy.URL(), strings.NewReader("object"))
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0
	}
	defer response.Body.Close()
	return response.StatusCode
}

// For each fault, the test sends one upload. It checks the client's status, and how many uploads have reached the store
// before and after the proxy heals.
func TestProxyFailures(t *testing.T) {
	type outcome struct{ status, applied, appliedAfterHeal int }
	for fault, want := range map[faultystore.Fault]outcome{
		faultystore.None:           {status: 200, applied: 1, appliedAfterHeal: 1},
		faultystore.Reject:         {status: 503, applied: 0, appliedAfterHeal: 0},
		faultystore.FailAfterApply: {status: 500, applied: 1, appliedAfterHeal: 1},
		faultystore.CutAfterApply:  {status: 0, applied: 1, appliedAfterHeal: 1},
		faultystore.ApplyAfterFail: {status: 500, applied: 0, appliedAfterHeal: 1},
	} {
		proxy, applied := start(t)
		proxy.Inject(fault)
		got := outcome{status: put(t.Context(), proxy)}
		got.applied = len(applied)
		proxy.Heal()
		got.appliedAfterHeal = len(applied)
		require.Equal(t, want, got, "fault %d", fault)
	}
}

// The proxy holds back two uploads, and the client of one gives up. When the proxy heals, both must reach the store.
func TestHeldWritesArriveWithOrWithoutTheirClient(t *testing.T) {
	proxy, applied := start(t)
	proxy.Inject(faultystore.HoldWrite)
	impatient, leave := context.WithCancel(t.Context())
	defer leave()
	statuses := make(chan int, 2)
	go func() { statuses <- put(impatient, proxy) }()
	go func() { statuses <- put(t.Context(), proxy) }()
	require.Eventually(t, func() bool { return proxy.Affected() == 2 }, polltest.Limit(), time.Millisecond)
	leave()
	require.Zero(t, <-statuses)
	require.Empty(t, applied)

	proxy.Heal()
	require.Len(t, applied, 2)
	require.Equal(t, "object", <-applied)
	require.Equal(t, http.StatusOK, <-statuses)
}

// A Mount imitates a shared file system at Path. When it is broken, operations fail. When it is detached, writes go to
// a local directory, and only when it is attached do they reach Shared.
func TestMount(t *testing.T) {
	mount := faultystore.Mount{Path: filepath.Join(t.TempDir(), "store"), Shared: t.TempDir()}
	file := filepath.Join(mount.Path, "object")

	require.NoError(t, mount.Break())
	err := os.WriteFile(file, nil, 0o600)
	require.Error(t, err)
	require.NotErrorIs(t, err, os.ErrNotExist)

	require.NoError(t, mount.Detach())
	require.NoError(t, os.WriteFile(file, nil, 0o600))

	require.NoError(t, mount.Attach())
	require.NoFileExists(t, file)
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	require.FileExists(t, filepath.Join(mount.Shared, "object"))
}
