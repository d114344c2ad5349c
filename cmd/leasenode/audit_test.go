package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestAuditOutput checks the exact lines of an audit log, and that each run resumes after the last.
func TestAuditOutput(t *testing.T) {
	store, clock := pausedStore()
	i := invocation{cluster: fakeCluster{Store: store, Watcher: store}}
	path := filepath.Join(t.TempDir(), "audit.log")
	run := func(args ...string) {
		t.Helper()
		if got := i.run(append([]string{"audit", "--file", path}, args...)...); got != (outcome{}) {
			t.Fatalf("audit %q = %+v, want success without output", args, got)
		}
	}
	i.run("acquire", "before", "--owner", "o")
	run()
	i.run("acquire", "k", "--owner", "<o>\u202e", "--ttl", "10s")
	clock.Advance(time.Second)
	i.run("renew", "k", "--owner", "<o>\u202e", "--epoch", "1", "--ttl", "10s")
	run()
	store.Compact()
	i.run("release", "k", "--owner", "<o>\u202e", "--epoch", "1", "--owner-has-stopped")
	store.Compact()
	run()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	_, cluster, _ := strings.Cut(string(text), `"position":"`)
	cluster, _, _ = strings.Cut(cluster, ":")
	assert.Equal(t, `{"event":"begin","index":1,"position":"c:1","prefix":"","renewals":true}
{"index":2,"op":"acquire","key":"k","owner":"<o>\u202e","epoch":1,"at_ms":1893553445678,"lease_until_ms":1893553455678,"wall_time":"2030-01-02T03:04:05.678Z","position":"c:2"}
{"index":3,"op":"renew","key":"k","owner":"<o>\u202e","epoch":1,"at_ms":1893553446678,"lease_until_ms":1893553456678,"wall_time":"2030-01-02T03:04:06.678Z","position":"c:3"}
{"event":"gap","after_index":3,"index":4}
{"index":4,"op":"release","key":"k","owner":"<o>\u202e","epoch":1,"at_ms":1893553446678,"wall_time":"2030-01-02T03:04:06.678Z","recovered":true,"position":"c:4"}
`, strings.ReplaceAll(string(text), cluster, "c"), "audit log")
	for args, problem := range map[string]string{
		"--after c:1":                      "omit --after",
		"--renewals=false":                 "with renewals",
		"--after x":                        "after is",
		"--after other:1 --file /dev/null": "start a new audit log",
	} {
		got := i.run(append([]string{"audit", "--file", path}, strings.Fields(args)...)...)
		assert.Equal(t, exitUsage, got.code, args)
		assert.Contains(t, got.stderr, problem, args)
	}
}
