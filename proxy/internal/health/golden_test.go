package health_test

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/golden"
	"github.com/leasenode/leasenode/proxy/internal/health"
)

// The file has a report with every field, and then one for each fault and state. Faults travel as bits, which peers also
// compare by value, so a new one cannot be inserted among them.
func TestGoldenReports(t *testing.T) {
	all := []health.Report{{
		Serial: 1, Health: health.Verdict{State: health.Unhealthy, Reason: health.Store | health.Disk}.String(), Serving: true,
		Probation: health.Disk, Faults: health.Store, Doubtful: health.Application, Followed: health.Cluster,
		Unreachable: []string{"a"}, UnreachableFor: []string{"b"},
	}}
	for _, f := range []health.Faults{
		health.Silence, health.Forwarding, health.Disk, health.Store, health.Application, health.Cluster,
	} {
		all = append(all, health.Report{Health: f.String(), Faults: f})
	}
	for _, s := range []health.State{
		health.Starting, health.Healthy, health.Degraded, health.Unhealthy, health.Recovering, health.Stopping,
	} {
		all = append(all, health.Report{Health: string(s)})
	}

	var wire bytes.Buffer
	for _, r := range all {
		require.NoError(t, json.NewEncoder(&wire).Encode(r))
	}
	golden.Equal(t, "reports.jsonl", wire.Bytes())
	decoder := json.NewDecoder(&wire)
	for _, want := range all {
		var got health.Report
		require.NoError(t, decoder.Decode(&got))
		require.Equal(t, want, got)
	}
}
