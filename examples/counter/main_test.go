package main

import (
	"context"
	"io"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// asCommand makes the test binary run main.
const asCommand = "COUNTER_COMMAND"

func TestMain(m *testing.M) {
	if os.Getenv(asCommand) != "" {
		main()
		return
	}
	proctest.DefaultSignals()
	m.Run()
}

func TestCounterRedirectsAndTakesOver(t *testing.T) {
	testsize.Full(t, "starts processes")
	var binaries proctest.Binaries
	t.Cleanup(func() { _ = binaries.Remove() })
	c := clustertest.Start(t, binaries.Leasenode(t), 1)
	start := func(addr string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "--addr", addr, "--endpoints", c.Endpoints()[0])
		cmd.Env, cmd.Stderr = append(os.Environ(), asCommand+"=1"), t.Output()
		require.NoError(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() })
		return cmd
	}
	want := func(addr, want string) {
		c.Eventually("the replica responds", func(context.Context) bool {
			request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+addr+"/acme", nil)
			require.NoError(t, err)
			response, err := http.DefaultClient.Do(request)
			if err != nil {
				return false
			}
			defer response.Body.Close()
			if got, err := io.ReadAll(response.Body); string(got) != want {
				t.Errorf("got %q, %v; want %q", got, err, want)
			}
			return true
		})
	}
	a := c.FreeAddr()
	b := c.FreeAddr()
	first := start(a)
	start(b)
	want(a, "http://"+a+" epoch 1 request 1\n")
	want(b, "http://"+a+" epoch 1 request 2\n")
	_ = first.Process.Signal(syscall.SIGTERM)
	assert.NoError(t, first.Wait())
	want(b, "http://"+b+" epoch 2 request 1\n")
}
