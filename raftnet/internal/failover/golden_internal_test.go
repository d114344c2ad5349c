package failover

import (
	"bytes"
	"encoding/json"
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/golden"
)

func TestGoldenReport(t *testing.T) {
	want := Report{
		Term: 1, IsLeader: true, Campaigning: true, Leaderless: true, LastTerm: 2, LastIndex: 3, Electable: true,
		Attempts: 4, QuorumRoundTrip: 5,
		Serving: true, WriteLatency: 6, CommitLatency: 7, Stalled: 8, CPUDelay: 9,
	}
	var wire bytes.Buffer
	require.NoError(t, json.NewEncoder(&wire).Encode(want))
	golden.Equal(t, "report.json", wire.Bytes())

	reports := make(chan Report, 1)
	require.ErrorIs(t, readReports(t.Context(), recordedConn{wire: &wire}, reports), io.EOF)
	require.Equal(t, want, <-reports)
}

func TestGoldenReportWithPriority(t *testing.T) {
	wire, err := json.Marshal(Report{Term: 1, Priority: 2, NoQuorum: true})
	require.NoError(t, err)
	require.JSONEq(t, `{"term":1,"priority":2,"no_quorum":true}`, string(wire))
}

type recordedConn struct {
	net.Conn
	wire io.Reader
}

func (c recordedConn) Read(b []byte) (int, error) { return c.wire.Read(b) }
