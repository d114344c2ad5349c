package main

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

// awaitLine returns the first line of the proxy's log that matches pattern.
func (p *proxied) awaitLine(pattern string) (line string) {
	p.t.Helper()
	wanted := regexp.MustCompile(`(?m)^.*` + pattern + `.*$`)
	p.await(pattern, func() bool {
		line = wanted.FindString(p.stderr.String())
		return line != ""
	})
	return line
}

func TestAccessLogKeepsAKeyOnItsLine(t *testing.T) {
	t.Parallel()
	cluster := startNode(t)
	const key = "a\" status=500 \u202e\u2028z"
	target := "/t/" + url.PathEscape(key) + "/get?token=hidden"

	text := startProxy(t, cluster, "--access-log", "all", "--log-level", "error")
	require.Regexp(t, "^200 ", text.get(text.url+target, "Authorization", "hidden"))
	require.Regexp(t, `^\S+ \[INFO\]  access: request: key="tenants/a%22%20status=500%20%E2%80%AE%E2%80%A8z" epoch=1 `+
		`method=GET status=200 bytes=\d+ total_ms=[\d.]+ owner_ms=[\d.]+ application_ms=[\d.]+ store_ms=0$`, text.awaitLine("access"))

	structured := startProxy(t, cluster, "--access-log", "1ns", "--log-format", "json")
	require.Regexp(t, "^200 ", structured.get(structured.url+target))
	var line map[string]any
	require.NoError(t, json.Unmarshal([]byte(structured.awaitLine(`"@module":"access"`)), &line))
	require.Subset(t, line, map[string]any{"@level": "info", "@message": "request", "epoch": 1.0, "status": 200.0, "method": "GET", "store_ms": 0.0})
	_, err := time.Parse(time.RFC3339Nano, line["@timestamp"].(string))
	require.NoError(t, err)
	require.NotContains(t, text.stderr.String()+structured.stderr.String(), "hidden")
}

func TestAccessLogDelaysNoRequest(t *testing.T) {
	t.Parallel()
	unread, stderr, err := os.Pipe()
	require.NoError(t, err)
	defer unread.Close()
	defer stderr.Close()
	size, err := unix.FcntlInt(stderr.Fd(), unix.F_SETPIPE_SZ, 1)
	require.NoError(t, err)
	_, err = stderr.Write(make([]byte, size))
	require.NoError(t, err)

	cluster := startNode(t)
	owner := startProxy(t, cluster)
	require.Equal(t, "200 k1", owner.get(owner.url+"/t/k/get"))
	address := porttest.Addrs(t, 1)[0]
	launchWith(t, func(cmd *exec.Cmd) { cmd.Stderr = stderr }, "proxy", "--endpoints", strings.Join(cluster.Endpoints(), ","),
		"--service", "tenants", "--key", "/t/{key}/", "--keyless", "/", "--listen", address, "--upstream", owner.upstream,
		"--access-log", "all")
	owner.await("the proxy serves", func() bool { return owner.get("http://"+address+"/t/k/get") == "200 k1" })
	// A line is written after its response, so it could only delay the next request of the same connection.
	owner.http.Transport = &http.Transport{MaxConnsPerHost: 1}
	defer owner.http.CloseIdleConnections()
	for range 200 { // enough lines to fill several batches
		require.Equal(t, "200 k1", owner.get("http://"+address+"/t/k/get"))
	}
}

func TestAccessLogFlag(t *testing.T) {
	for text, want := range map[string]accessLogFlag{"off": {}, "all": {true, 0}, "500ms": {true, 5e8}, "2s": {true, 2e9}} {
		flag := accessLogFlag{true, 1}
		require.NoError(t, flag.Set(text))
		require.Equal(t, want, flag)
		require.Equal(t, text, flag.String())
	}
	for _, text := range []string{"", "0", "-1s", "500", "access.log", "true"} {
		require.ErrorContains(t, new(accessLogFlag).Set(text), "must be off, all, or a positive duration")
	}
}

// In HTTP/2, a client can send almost any bytes as its method.
func TestAccessLogKeepsTextAsText(t *testing.T) {
	for _, text := range []string{"a b=c", "a\nb", "\x1b[2J", `"\`, "\u202e\u2028", "é\xff", "\x7f"} {
		format := func(isJSON bool) string {
			var out strings.Builder
			log := accessLog{logqueue.NewBatch(logqueue.NewWriter(&out, nil)), isJSON}
			log.write([]slog.Attr{slog.String("method", text), slog.Float64("total_ms", 1e9+0.5), slog.Bool("cut", true)})
			log.lines.Flush()
			require.Equal(t, 1, strings.Count(out.String(), "\n"))
			return out.String()
		}
		require.Contains(t, format(false), " method="+strconv.Quote(text)+" total_ms=1000000000.5 cut=true\n")
		var line map[string]any
		require.NoError(t, json.Unmarshal([]byte(format(true)), &line))
		require.Subset(t, line, map[string]any{"method": strings.ToValidUTF8(text, "\ufffd"), "total_ms": 1e9 + 0.5, "cut": true})
	}
}
