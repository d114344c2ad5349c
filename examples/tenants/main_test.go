package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasenode/leasenode/examples/tenants/service"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/test/proctest"
)

// asCommand makes the test binary run main.
const asCommand = "TENANTS_COMMAND"

func TestMain(m *testing.M) {
	if os.Getenv(asCommand) != "" {
		main()
		return
	}
	proctest.DefaultSignals()
	code := m.Run()
	_ = binaries.Remove()
	os.Exit(code)
}

var binaries proctest.Binaries

// This is the scenario in README.md. The replica r1 owns the tenant alice, who has two notes. After r1 is killed, r3
// must take over with both notes.
func TestTakeoverAfterReplicaIsKilled(t *testing.T) {
	ports, err := portblock.Claim()
	if err != nil {
		t.Fatal(err)
	}
	defer ports.Close()
	// threePorts returns the first of three consecutive free ports.
	threePorts := func() int {
		first, err := ports.Row(3)
		if err != nil {
			t.Fatal(err)
		}
		return first
	}
	apiPort := threePorts()
	peerPort := threePorts()
	replicaPort := threePorts()

	// Start a cluster, and then the example, which prints a line for each of its three replicas.
	dir := t.TempDir()
	start(t, binaries.Leasenode(t), "dev", "--nodes", "1", "--data-dir", filepath.Join(dir, "cluster"),
		"--api-port", strconv.Itoa(apiPort), "--peer-port", strconv.Itoa(peerPort))
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	lines := start(t, self, "--endpoints", portblock.Addr(apiPort), "--dir", dir, "--ttl", "5s",
		"--port", strconv.Itoa(replicaPort))
	processes := map[string]int{}
	for len(processes) < 3 && lines.Scan() {
		var name, url string
		var process int
		if _, err := fmt.Sscanf(lines.Text(), "%s %s process %d", &name, &url, &process); err != nil {
			t.Fatalf("%q: %v", lines.Text(), err)
		}
		processes[name] = process
	}

	url := func(replica int) string { return "http://" + portblock.Addr(replicaPort+replica-1) }
	if got := send(t, "PUT", url(1)+"/alice/milk"); got.Owner != "r1" {
		t.Fatalf("owner = %s, want r1, which received the first request", got.Owner)
	}
	send(t, "PUT", url(2)+"/alice/bread")
	if err := syscall.Kill(processes["r1"], syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if got := send(t, "GET", url(3)+"/alice"); got.Owner != "r3" || len(got.Notes) != 2 || got.Notes[1].Name != "bread" {
		t.Errorf("after r1 was killed: %+v", got)
	}
}

// start runs a command until the test ends, and returns its output.
func start(t *testing.T, name string, args ...string) *bufio.Scanner {
	t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Env = append(os.Environ(), asCommand+"=1")
	cmd.Stderr = os.Stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
			t.Error(err)
		}
		if err := cmd.Wait(); err != nil {
			t.Errorf("%s: %v", strings.Join(cmd.Args, " "), err)
		}
	})
	return bufio.NewScanner(stdout)
}

// send retries a request until it succeeds.
func send(t *testing.T, method, url string) (result service.Response) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for {
		request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader("text"))
		if err != nil {
			t.Fatal(err)
		}
		response, err := http.DefaultClient.Do(request)
		if ctx.Err() != nil {
			t.Fatalf("%s %s: %v", method, url, err)
		}
		if err == nil {
			code := response.StatusCode
			err = json.NewDecoder(response.Body).Decode(&result)
			_ = response.Body.Close()
			if code == http.StatusOK && err == nil {
				return result
			}
		}
		time.Sleep(50 * time.Millisecond)
	}
}
