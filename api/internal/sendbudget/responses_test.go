package sendbudget_test

import (
	"net"
	"runtime"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// A response counts against the memory budget until gRPC has sent it and frees its buffer. If the client cancels the
// call, gRPC can drop the response without freeing the buffer. It must then stop counting once it is garbage-collected.
func TestDroppedResponseStopsCounting(t *testing.T) {
	registry := prometheus.NewRegistry()
	budget, err := sendbudget.NewResponseBudget(testConfig(), registry)
	require.NoError(t, err)
	local, remote := net.Pipe()
	conn := budget.Wrap(local)
	defer func() { _, _ = conn.Close(), remote.Close() }()
	m, err := conn.Message(wrapperspb.Bytes(make([]byte, largeBytes)))
	require.NoError(t, err)
	if unread := unreadBytes(t, registry); unread < largeBytes {
		t.Errorf("%v bytes are unread, want at least %d", unread, largeBytes)
	}
	runtime.KeepAlive(m) // m is garbage from here on
	for deadline := time.Now().Add(polltest.Limit()); unreadBytes(t, registry) != 0; runtime.GC() {
		if time.Now().After(deadline) {
			t.Fatal("the dropped response is still counted")
		}
	}
}

func unreadBytes(t *testing.T, registry *prometheus.Registry) float64 {
	t.Helper()
	families, err := registry.Gather()
	require.NoError(t, err)
	for _, family := range families {
		if family.GetName() == "leasenode_unread_response_bytes" {
			return family.GetMetric()[0].GetGauge().GetValue()
		}
	}
	t.Fatal("the metric is missing")
	return 0
}

func testConfig() sendbudget.Config {
	return sendbudget.Config{Bytes: budgetBytes, Logger: hclog.NewNullLogger(), Throttled: prometheus.NewGauge(prometheus.GaugeOpts{Name: "throttled"})}
}
