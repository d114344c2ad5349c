package charttest

import (
	"bytes"
	"crypto/tls"
	"net/http"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
)

// process is a leasenode process that serves HTTP.
type process struct {
	url string
	cmd *exec.Cmd
	log bytes.Buffer // read only after the process has exited
}

// start starts a process with only env in its environment. It must exit cleanly after the test.
func start(t *testing.T, url string, args, env []string) *process {
	t.Helper()
	p := &process{url: url, cmd: exec.Command(programs.Leasenode(t), args...)}
	p.cmd.Env = append([]string{}, env...) // nil would be the environment of the test
	p.cmd.Stderr = &p.log
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = p.cmd.Process.Signal(syscall.SIGTERM)
		if err := p.cmd.Wait(); err != nil || t.Failed() {
			t.Errorf("leasenode %q: %v\n%s", args, err, p.log.String())
		}
	})
	return p
}

// get returns the HTTP status of path, or 0 if the request fails. Like the kubelet, it neither
// presents nor verifies a certificate.
func (p *process) get(path string) int {
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	defer transport.CloseIdleConnections()
	client := http.Client{Transport: transport, Timeout: 5 * time.Second}
	result, err := client.Get(p.url + path)
	if err != nil {
		return 0
	}
	_ = result.Body.Close()
	return result.StatusCode
}

// await waits until path returns 200.
func (p *process) await(t *testing.T, path string) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); p.get(path) != http.StatusOK; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%s%s returns %d, want 200", p.url, path, p.get(path))
		}
	}
}

// run runs a leasenode command with only env in its environment, and returns its output.
func run(t *testing.T, env []string, args ...string) (string, error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), programs.Leasenode(t), args...)
	cmd.Env = append([]string{"LEASENODE_TIMEOUT=1m"}, env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func mustRun(t *testing.T, env []string, args ...string) {
	t.Helper()
	if out, err := run(t, env, args...); err != nil {
		t.Fatalf("%q: %v\n%s", args, err, out)
	}
}

// mustFail requires a command to fail with reason in its output.
func mustFail(t *testing.T, reason string, env []string, args ...string) {
	t.Helper()
	if out, err := run(t, env, args...); err == nil || !strings.Contains(strings.ToLower(out), reason) {
		t.Errorf("%q: want %q, got %v\n%s", args, reason, err, out)
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// eventually retries try until it succeeds.
func eventually(t *testing.T, try func() error) {
	t.Helper()
	deadline := time.Now().Add(3 * time.Minute)
	for err := try(); err != nil; err = try() {
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}
