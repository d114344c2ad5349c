package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestVersionOf checks the version of builds without the variables of make.
func TestVersionOf(t *testing.T) {
	for _, c := range []struct {
		module, vcs string
		want        string
	}{
		{"", "", "leasenode " + release + " (commit unknown: built without git, go1.26)"},
		{"(devel)", "", "leasenode " + release + " (commit unknown: built without git, go1.26)"},
		{"v0.1.0", "", "leasenode " + release + " (module v0.1.0, go1.26)"},
		{"v0.1.1-0.20261209", "vcs.revision=abc vcs.time=2026-12-09T07:33:07Z vcs.modified=false", "leasenode " + release + " (commit abc, 2026-12-09T07:33:07Z, go1.26)"},
		{"", "vcs.revision=abc vcs.time=2026-12-09T07:33:07Z vcs.modified=true", "leasenode " + release + " (commit abc with changes, 2026-12-09T07:33:07Z, go1.26)"},
	} {
		info := &debug.BuildInfo{GoVersion: "go1.26", Main: debug.Module{Version: c.module}}
		for _, setting := range strings.Fields(c.vcs) {
			key, value, _ := strings.Cut(setting, "=")
			info.Settings = append(info.Settings, debug.BuildSetting{Key: key, Value: value})
		}
		assert.Equal(t, c.want, versionOf(info).text(), c.module+" "+c.vcs)
	}
}

func TestVersionJSON(t *testing.T) {
	got := invocation{}.run("version", "-o", "json")
	assert.Equal(t, exitOK, got.code, "exit code")
	var v map[string]any
	require.NoError(t, json.Unmarshal([]byte(got.stdout), &v))
	for _, field := range []string{"version", "commit", "commit_date", "modified", "module", "go"} {
		if _, ok := v[field]; !ok {
			t.Errorf("no %s in %s", field, got.stdout)
		}
	}
	assert.Equal(t, any(release), v["version"], "version")
}

// TestMakeBuildEmbedsCommit uses the Makefile to build a stub that prints the version variables.
func TestMakeBuildEmbedsCommit(t *testing.T) {
	if testing.Short() {
		t.Skip("compiles the standard library again, with -trimpath")
	}
	for _, tool := range []string{"make", "git"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("%s is not installed", tool)
		}
	}
	source, err := os.ReadFile("version.go")
	require.NoError(t, err)
	variables := regexp.MustCompile(`(?m)^var commit, commitDate, treeState string$`).Find(source)
	makefile, err := os.ReadFile("../../Makefile")
	require.NoError(t, err)
	dir := t.TempDir()
	write := func(name, text string) {
		t.Helper()
		path := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
	}
	command := func(name string, args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), name, args...)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "GOFLAGS=-buildvcs=false", "MAKEFLAGS=", "GIT_CONFIG_GLOBAL=", "GIT_CONFIG_NOSYSTEM=1",
			"GIT_AUTHOR_NAME=a", "GIT_AUTHOR_EMAIL=a@b", "GIT_COMMITTER_NAME=a", "GIT_COMMITTER_EMAIL=a@b",
			"GIT_AUTHOR_DATE=2001-02-03T00:00:00Z", "GIT_COMMITTER_DATE=2002-03-04T01:06:07+02:00")
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%s %q: %v", name, args, err)
		}
		return strings.TrimSpace(string(out))
	}
	built := func() string {
		t.Helper()
		command("make", "build")
		return command("bin/leasenode")
	}
	write("Makefile", string(makefile))
	write("go.mod", "module made.up\n")
	write(".gitignore", "/bin/\n")
	write("cmd/leasenode/main.go", "package main\n\nimport \"fmt\"\n\n"+string(variables)+"\n\nfunc main() { fmt.Printf(\"%q\\n\", []string{commit, commitDate, treeState}) }\n")

	assert.Equal(t, `["" "" ""]`, built(), "without git")
	command("git", "init", "-q")
	command("git", "add", ".")
	command("git", "commit", "-qm", "first")
	commit := command("git", "rev-parse", "HEAD")
	assert.Equal(t, `["`+commit+`" "2002-03-03T23:06:07Z" ""]`, built(), "clean tree")
	write("new.go", "package made\n")
	assert.Equal(t, `["`+commit+`" "2002-03-03T23:06:07Z" "modified"]`, built(), "with changes")
	outer := dir
	dir = filepath.Join(outer, "unpacked")
	for _, name := range []string{"Makefile", "go.mod", "cmd/leasenode/main.go"} {
		text, err := os.ReadFile(filepath.Join(outer, name))
		require.NoError(t, err)
		write(name, string(text))
	}
	assert.Equal(t, `["" "" ""]`, built(), "inside another repository")
}
