package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

// changing matches what differs between two runs of the examples: clocks, ids, and who leads.
var changing = regexp.MustCompile(`"(lease_until_ms|remaining_ms|now_ms)":[0-9]+|"leader":\{[^}]*\}|[0-9a-f]{32}:[0-9]+|for another [0-9.]+s`)

// TestHTTPExamples runs the commands of docs/reference/http-api.md, one after the other, as a reader would, and holds
// that they print what the page shows. Only the address is another one.
func TestHTTPExamples(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("there is no curl")
	}
	page, err := os.ReadFile(filepath.Join("..", "..", "docs", "reference", "http-api.md"))
	if err != nil {
		t.Fatal(err)
	}
	ports := porttest.Row(t, 2*devcluster.MaxNodes)
	d := &devCluster{dir: t.TempDir(), nodes: 1, api: ports} // one node cannot lose its leadership, and curl does not retry
	d.args = []string{
		"dev", "--nodes", "1", "--data-dir", d.dir, "--api-port", strconv.Itoa(ports), "--peer-port", strconv.Itoa(ports + devcluster.MaxNodes), "-o", "json",
	}
	d.start(t)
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
			polltest.Until(patience, func() bool { // on a busy machine a watch may time out before its first message
				cmd := exec.CommandContext(t.Context(), "sh", "-c", command)
				cmd.Env = append(os.Environ(), "url=http://"+portblock.Addr(ports))
				got, err = cmd.Output()
				return !watches || err == nil || strings.Contains(string(got), "data:")
			})
			if err != nil && !watches {
				t.Errorf("%s: %v", command, err)
			}
			if got, want := changing.ReplaceAllString(strings.TrimSpace(string(got)), "…"), changing.ReplaceAllString(want, "…"); got != want {
				t.Errorf("%s prints\n%s\nwant\n%s", command, got, want)
			}
			ran++
		}
	}
	if ran < 7 || !strings.Contains(string(page), "$ "+address+"\n") {
		t.Errorf("the page has %d examples, and should have the address", ran)
	}
}

// TestHTTPRequestsAreDocumented checks that the page has every request that nodes serve.
func TestHTTPRequestsAreDocumented(t *testing.T) {
	read := func(path ...string) string {
		text, err := os.ReadFile(filepath.Join(append([]string{"..", ".."}, path...)...))
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	var described struct{ Paths map[string]any }
	if err := json.Unmarshal([]byte(read("internal", "server", "webpb", "web.openapi.json")), &described); err != nil || len(described.Paths) == 0 {
		t.Fatal(err)
	}
	page := read("docs", "reference", "http-api.md")
	for path := range described.Paths {
		if !regexp.MustCompile("(`|GET |POST )" + regexp.QuoteMeta(path) + "[`?]").MatchString(page) {
			t.Errorf("docs/reference/http-api.md does not have %s", path)
		}
	}
}
