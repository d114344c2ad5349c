package sendbudget_test

import (
	"net"
	"runtime"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
)

// TestDroppedResponseStopsCounting has gRPC forget an answer without returning its memory,
// as it does when the client cancels the call at the wrong moment.
func TestDroppedResponseStopsCounting(t *testing.T) {
	registry := prometheus.NewRegistry()
	budget, err := sendbudget.NewResponseBudget(budgetBytes, hclog.NewNullLogger(), registry)
	if err != nil {
		t.Fatal(err)
	}
	here, there := net.Pipe()
	conn := budget.Wrap(here)
	defer func() { _, _ = conn.Close(), there.Close() }()
	m, err := conn.Message(wrapperspb.Bytes(make([]byte, largeBytes)))
	if err != nil {
		t.Fatal(err)
	}
	if unread := unreadBytes(t, registry); unread < largeBytes {
		t.Errorf("%v bytes are unread", unread)
	}
	runtime.KeepAlive(m)
	for deadline := time.Now().Add(20 * time.Second); unreadBytes(t, registry) != 0; runtime.GC() {
		if time.Now().After(deadline) {
			t.Fatal("it still counts")
		}
	}
}

func unreadBytes(t *testing.T, registry *prometheus.Registry) float64 {
	t.Helper()
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, family := range families {
		if family.GetName() == "leasenode_unread_response_bytes" {
			return family.GetMetric()[0].GetGauge().GetValue()
		}
	}
	t.Fatal("the metric is missing")
	return 0
}
