package main

import (
	"strconv"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

// The peer port is on loopback, so only the API port is reported.
func TestUnauthenticatedPortIsReported(t *testing.T) {
	t.Parallel()
	port := porttest.Row(t, 2)
	api := portblock.Addr(port)
	peer := portblock.Addr(port + 1)
	p := launch(t, "serve",
		"--id", "n1", "--data-dir", t.TempDir(),
		"--api-addr", api, "--api-listen", ":"+strconv.Itoa(port),
		"--peer-addr", peer, "--cluster", "n1="+peer)
	polltest.Eventually(t, waitTimeout, "the node warns", func() bool {
		return strings.Contains(p.stderr.String(), "ports=api\n")
	})
	warnings := map[string]string{
		"table": "n1 accepts unauthenticated connections from the network (api)",
		"json":  `"unauthenticated":["api"]`,
	}
	for format, want := range warnings {
		status := launch(t, "status", "--endpoints", api, "-o", format, "--timeout", waitTimeout.String())
		polltest.Eventually(t, waitTimeout, "status prints "+want, func() bool {
			return strings.Contains(status.stdout.String(), want)
		})
	}
}
