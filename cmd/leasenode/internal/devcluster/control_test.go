package devcluster

import (
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// Commands such as "leasenode dev restart" reach the running "leasenode dev" through its control server. They find that
// server, and the token that it requires, in the control file.

// TestControlRejects checks that a caller without the token cannot restart a node, and that
// only its owner can read the file with the token.
func TestControlRejects(t *testing.T) {
	f, err := openDir(Plan{Dir: t.TempDir(), Nodes: 1})
	require.NoError(t, err)
	defer func() {
		assert.NoError(t, f.close())
	}()
	// Nothing receives the requests: one that is accepted waits.
	server, err := openControl(f, &cluster{requests: make(chan startRequest)})
	require.NoError(t, err)
	server.start()
	info, err := os.Stat(filepath.Join(f.dir, controlFile))
	require.NoError(t, err)
	assert.Equal(t, "-rw-------", info.Mode().Perm().String(), "mode")
	for request, want := range map[string]string{
		`{"token":"guess","restart":"n1"}`:             "invalid token",
		`{"restart":"n1"}`:                             "invalid token",
		"GET / HTTP/1.1\r\n\r\n":                       "invalid request",
		strings.Repeat(" ", maxControlBytes):           "invalid request",
		`{"token":"` + server.token + `","restart":7}`: "invalid request",
	} {
		if got := send(t, server, request); !strings.HasPrefix(got.Error, want) {
			t.Errorf("response to %.40q = %+v, want error %q", request, got, want)
		}
	}

	// A request with the token is accepted. It fails if the server closes before the node has restarted.
	waiting := make(chan error)
	go func() {
		_, err := Restart(t.Context(), f.dir, "n1", RestartTimeout)
		waiting <- err
	}()
	r := <-server.cluster.requests
	assert.Equal(t, "n1", r.id, "node")
	assert.NoError(t, server.close())
	if err := <-waiting; err == nil {
		t.Error("Restart succeeded although the server closed before handling it")
	}
}

func send(t *testing.T, server *controlServer, request string) controlReply {
	t.Helper()
	conn, err := net.Dial("tcp", server.listener.Addr().String())
	require.NoError(t, err)
	defer func() { _ = conn.Close() }()
	if _, err := conn.Write([]byte(request)); err != nil {
		t.Fatal(err)
	}
	var reply controlReply
	require.NoError(t, json.NewDecoder(conn).Decode(&reply))
	return reply
}

// A script that got a response from a node may run "dev restart" immediately, so the control file must exist before any
// node starts. It must be gone again if the start fails.
func TestControlFilePrecedesNodes(t *testing.T) {
	dir := t.TempDir()
	control := filepath.Join(dir, controlFile)
	cfg := configWith()
	cfg.Plan = Plan{Dir: dir, Nodes: 1}
	cfg.Print = func(string, ...any) { // announces that the nodes are about to start
		if _, err := os.Stat(control); err != nil {
			t.Error(err)
		}
	}
	// A file in place of the node's directory makes its start fail.
	require.NoError(t, os.WriteFile(filepath.Join(dir, "n1"), nil, 0o600))
	if err := Run(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "create the directory of n1") {
		t.Errorf("Run = %v, want a failure to create the directory of n1", err)
	}
	if _, err := os.Stat(control); !os.IsNotExist(err) {
		t.Errorf("Stat(control file) after a failed start = %v, want ErrNotExist", err)
	}
}

// Advance reads the test clock, and then moves it forward by a second. Here it times out, because there are no nodes to
// confirm the time. Its error must name the target time, so that the caller can retry without advancing twice.
func TestAdvanceErrorNamesTheRequestedInstant(t *testing.T) {
	f, err := openDir(Plan{Dir: t.TempDir(), Nodes: 1})
	require.NoError(t, err)
	defer func() { _ = f.close() }()
	clock := newTestClock()
	now, err := clock.advance(protocol.InstantFromMillis(5000)) // no node will apply it
	require.NoError(t, err)
	server, err := openControl(f, &cluster{clock: clock})
	require.NoError(t, err)
	defer func() { _ = server.close() }()
	server.start()
	var unknown *AdvanceError
	polltest.Eventually(t, polltest.Limit(), "an attempt reads the clock before it times out", func() bool {
		_, err := Advance(t.Context(), f.dir, time.Second, 100*time.Millisecond)
		return errors.As(err, &unknown)
	})
	if want := now.Add(time.Second); unknown.To != want {
		t.Errorf("retry with %d, want %d", unknown.To.Millis(), want.Millis())
	}
}
