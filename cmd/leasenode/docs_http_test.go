package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// volatile matches what varies between runs: times, IDs and the leader.
var volatile = regexp.MustCompile(strings.Join([]string{
	`"(lease_until_ms|until_ms|remaining_ms|now_ms)":[0-9]+`,
	`"leader":\{[^}]*\}`,
	`[0-9a-f]{32}:[0-9]+`,
	`for another [0-9.]+s`,
}, "|"))

func maskVolatile(text string) string { return volatile.ReplaceAllString(text, "…") }

// httpExample is a command in a Markdown code block, and the lines after it:
//
//	$ command
//	output
type httpExample struct{ command, output string }

func parseHTTPExamples(page string) []httpExample {
	shellBlock := regexp.MustCompile("(?s)\n```\n\\$ (.*?)\n```\n")
	var examples []httpExample
	for _, block := range shellBlock.FindAllStringSubmatch(page, -1) {
		for text := range strings.SplitSeq(block[1], "\n$ ") {
			command, output, _ := strings.Cut(text, "\n")
			examples = append(examples, httpExample{command: command, output: output})
		}
	}
	return examples
}

// run runs the command with $url set, and returns what it prints.
func (e httpExample) run(t *testing.T, url string) string {
	t.Helper()
	runOnce := func() (string, error) {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", e.command)
		cmd.Env = append(os.Environ(), "url="+url)
		out, err := cmd.Output()
		return strings.TrimSpace(string(out)), err
	}
	var out string
	var err error
	if isWatch := strings.Contains(e.command, "--max-time"); !isWatch {
		out, err = runOnce()
		assert.NoError(t, err, e.command)
		return out
	}
	// A watch ends by timing out. On a busy machine, that can happen before its first message.
	polltest.Until(waitTimeout, func() bool {
		out, err = runOnce()
		return err == nil || strings.Contains(out, "data:")
	})
	return out
}

// TestHTTPExamples runs the commands in docs/reference/http-api.md in order, and compares their
// output with the page.
func TestHTTPExamples(t *testing.T) {
	testsize.Full(t, "the examples have short leases")
	t.Parallel()
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("curl is not installed")
	}
	page, err := os.ReadFile(filepath.Join("..", "..", "docs", "reference", "http-api.md"))
	require.NoError(t, err)
	d := startDev(t, 1) // one node cannot lose its leadership, and curl does not retry

	// The test sets $url itself, in place of this command.
	const setURL = "url=http://127.0.0.1:7201"
	assert.Contains(t, string(page), "$ "+setURL+"\n")
	ran := 0
	for _, example := range parseHTTPExamples(string(page)) {
		if example.command == setURL {
			continue
		}
		got := example.run(t, "http://"+portblock.Addr(d.api))
		assert.Equal(t, maskVolatile(example.output), maskVolatile(got), example.command)
		ran++
	}
	assert.GreaterOrEqual(t, ran, 7, "examples on the page")
}

// TestHTTPRequestsAreDocumented checks that the page has every request that nodes serve.
func TestHTTPRequestsAreDocumented(t *testing.T) {
	read := func(path ...string) string {
		text, err := os.ReadFile(filepath.Join(append([]string{"..", ".."}, path...)...))
		require.NoError(t, err)
		return string(text)
	}
	var described struct{ Paths map[string]any }
	openAPI := read("internal", "server", "web", "lease.openapi.json")
	require.NoError(t, json.Unmarshal([]byte(openAPI), &described))
	require.NotEmpty(t, described.Paths)

	page := read("docs", "reference", "http-api.md")
	for path := range described.Paths {
		if !regexp.MustCompile("(`|GET |POST )" + regexp.QuoteMeta(path) + "[`?]").MatchString(page) {
			t.Errorf("docs/reference/http-api.md does not have %s", path)
		}
	}
}
