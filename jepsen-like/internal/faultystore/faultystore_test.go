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

func TestProxyFailures(t *testing.T) {
	type outcome struct{ status, applied, appliedAfterHeal int }
	for fault, want := range map[faultystore.Fault]outcome{
		faultystore.None:           {200, 1, 1},
		faultystore.Reject:         {503, 0, 0},
		faultystore.FailAfterApply: {500, 1, 1},
		faultystore.CutAfterApply:  {0, 1, 1},
		faultystore.ApplyAfterFail: {500, 0, 1},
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

func TestHeldWritesArriveWithOrWithoutTheirClient(t *testing.T) {
	proxy, applied := start(t)
	proxy.Inject(faultystore.HoldWrite)
	impatient, leave := context.WithCancel(t.Context())
	defer leave()
	statuses := make(chan int, 2)
	go func() { statuses <- put(impatient, proxy) }()
	go func() { statuses <- put(t.Context(), proxy) }()
	require.Eventually(t, func() bool { return proxy.Affected() == 2 }, time.Minute, time.Millisecond)
	leave()
	require.Zero(t, <-statuses)
	require.Empty(t, applied)

	proxy.Heal()
	require.Len(t, applied, 2)
	require.Equal(t, "object", <-applied)
	require.Equal(t, http.StatusOK, <-statuses)
}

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
