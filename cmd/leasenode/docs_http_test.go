package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// volatile matches what varies between runs: times, IDs and the leader.
var volatile = regexp.MustCompile(`"(lease_until_ms|until_ms|remaining_ms|now_ms)":[0-9]+|"leader":\{[^}]*\}|[0-9a-f]{32}:[0-9]+|for another [0-9.]+s`)

// TestHTTPExamples runs the commands in docs/reference/http-api.md in order, and compares their
// output with the page.
func TestHTTPExamples(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("curl is not installed")
	}
	page, err := os.ReadFile(filepath.Join("..", "..", "docs", "reference", "http-api.md"))
	require.NoError(t, err)
	d := startDev(t, 1) // one node cannot lose its leadership, and curl does not retry
	const address = "url=http://127.0.0.1:7201"
	ran := 0
	for _, block := range regexp.MustCompile("(?s)\n```\n(\\$ .*?)\n```\n").FindAllStringSubmatch(string(page), -1) {
		for example := range strings.SplitSeq(strings.TrimPrefix(block[1], "$ "), "\n$ ") {
			command, want, _ := strings.Cut(example, "\n")
			if command == address {
				continue
			}
			watches := strings.Contains(command, "--max-time")
			var got []byte
			polltest.Until(waitTimeout, func() bool { // on a busy machine a watch may time out before its first message
				cmd := exec.CommandContext(t.Context(), "sh", "-c", command)
				cmd.Env = append(os.Environ(), "url=http://"+portblock.Addr(d.api))
				got, err = cmd.Output()
				return !watches || err == nil || strings.Contains(string(got), "data:")
			})
			if err != nil && !watches {
				t.Errorf("run %s: %v", command, err)
			}
			if got, want := volatile.ReplaceAllString(strings.TrimSpace(string(got)), "…"), volatile.ReplaceAllString(want, "…"); got != want {
				t.Errorf("%s prints\n%s\nwant\n%s", command, got, want)
			}
			ran++
		}
	}
	if ran < 7 || !strings.Contains(string(page), "$ "+address+"\n") {
		t.Errorf("ran %d examples, want at least 7 and the line %q", ran, address)
	}
}

// TestHTTPRequestsAreDocumented checks that the page has every request that nodes serve.
func TestHTTPRequestsAreDocumented(t *testing.T) {
	read := func(path ...string) string {
		text, err := os.ReadFile(filepath.Join(append([]string{"..", ".."}, path...)...))
		require.NoError(t, err)
		return string(text)
	}
	var described struct{ Paths map[string]any }
	if err := json.Unmarshal([]byte(read("internal", "server", "web", "lease.openapi.json")), &described); err != nil || len(described.Paths) == 0 {
		t.Fatal(err)
	}
	page := read("docs", "reference", "http-api.md")
	for path := range described.Paths {
		if !regexp.MustCompile("(`|GET |POST )" + regexp.QuoteMeta(path) + "[`?]").MatchString(page) {
			t.Errorf("docs/reference/http-api.md does not have %s", path)
		}
	}
}
