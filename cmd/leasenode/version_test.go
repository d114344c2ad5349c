package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// TestVersionOf checks the version of builds without the variables of make.
func TestVersionOf(t *testing.T) {
	for _, c := range []struct {
		module, vcs string
		want        string
	}{
		{
			want: "(commit unknown: built without git, go1.26)",
		},
		{
			module: "(devel)",
			want:   "(commit unknown: built without git, go1.26)",
		},
		{
			module: "v0.1.0",
			want:   "(module v0.1.0, go1.26)",
		},
		{
			module: "v0.1.1-0.20261209",
			vcs:    "vcs.revision=abc vcs.time=2026-12-09T07:33:07Z vcs.modified=false",
			want:   "(commit abc, 2026-12-09T07:33:07Z, go1.26)",
		},
		{
			vcs:  "vcs.revision=abc vcs.time=2026-12-09T07:33:07Z vcs.modified=true",
			want: "(commit abc with changes, 2026-12-09T07:33:07Z, go1.26)",
		},
	} {
		info := &debug.BuildInfo{GoVersion: "go1.26", Main: debug.Module{Version: c.module}}
		for setting := range strings.FieldsSeq(c.vcs) {
			key, value, _ := strings.Cut(setting, "=")
			info.Settings = append(info.Settings, debug.BuildSetting{Key: key, Value: value})
		}
		assert.Equal(t, "leasenode "+release+" "+c.want, versionOf(info).text(), c.module+" "+c.vcs)
	}
}

func TestStatusTellsBuildsApart(t *testing.T) {
	const dev, first, second = "0.2.0-dev", "1a2b3c4d5e6f7a8b9c0d", "ffeeddccbbaa99887766"
	built := versionJSON{Version: dev, Commit: first}.forStatus()
	for want, other := range map[string]string{
		"0.2.0-dev+1a2b3c4d":                                    versionJSON{Version: dev, Module: "v0.1.1-0.20270109073307-" + first[:12]}.forStatus(),
		"n1 0.2.0-dev+1a2b3c4d, n2 0.2.0-dev+ffeeddcc":          versionJSON{Version: dev, Commit: second}.forStatus(),
		"n1 0.2.0-dev+1a2b3c4d, n2 0.2.0-dev+1a2b3c4d.modified": versionJSON{Version: dev, Commit: first, Modified: true}.forStatus(),
		"n1 0.2.0-dev+1a2b3c4d, n2 0.2.0-dev+unknown":           versionJSON{Version: dev}.forStatus(),
		"n1 0.2.0-dev+1a2b3c4d, n2 0.2.0":                       versionJSON{Version: "0.2.0", Commit: second}.forStatus(),
		"n1 0.2.0-dev+1a2b3c4d, n2 0.2.0-dev":                   dev, // as a node of 6e94b7f6 reports it
	} {
		s := client.Status{EntryVersion: 3, Members: []client.Member{{ID: "n1", Version: built}, {ID: "n2", Version: other}}}
		assert.Equal(t, want+"; log entry version 3", versionsText(s))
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
	testsize.Full(t, "compiles the standard library again, with -trimpath")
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
	newProject := func(dir string) stubProject {
		p := stubProject{t: t, dir: dir}
		p.write("Makefile", string(makefile))
		p.write("go.mod", "module made.up\n")
		p.write("cmd/leasenode/main.go", stubMain+string(variables))
		return p
	}

	p := newProject(t.TempDir())
	p.write(".gitignore", "/bin/\n")
	assert.Equal(t, `["" "" ""]`, p.buildAndRun(), "without git")

	p.run("git", "init", "-q")
	p.run("git", "add", ".")
	p.run("git", "commit", "-qm", "first")
	commit := p.run("git", "rev-parse", "HEAD")
	const date = "2002-03-03T23:06:07Z" // GIT_COMMITTER_DATE in UTC
	assert.Equal(t, fmt.Sprintf(`[%q %q ""]`, commit, date), p.buildAndRun(), "clean tree")

	p.write("new.go", "package made\n")
	assert.Equal(t, fmt.Sprintf(`[%q %q "modified"]`, commit, date), p.buildAndRun(), "with changes")

	nested := newProject(filepath.Join(p.dir, "unpacked"))
	assert.Equal(t, `["" "" ""]`, nested.buildAndRun(), "inside another repository")
}

// stubMain lacks only the declaration of the variables, which comes from version.go.
const stubMain = `package main

import "fmt"

func main() { fmt.Printf("%q\n", []string{commit, commitDate, treeState}) }
`

// stubProject is a directory in which the real Makefile builds stubMain.
type stubProject struct {
	t   *testing.T
	dir string
}

func (p stubProject) write(name, text string) {
	p.t.Helper()
	path := filepath.Join(p.dir, name)
	require.NoError(p.t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(p.t, os.WriteFile(path, []byte(text), 0o644))
}

// run returns the output of a command, which is isolated from the user's settings for make and git.
func (p stubProject) run(name string, args ...string) string {
	p.t.Helper()
	cmd := exec.CommandContext(p.t.Context(), name, args...)
	cmd.Dir = p.dir
	cmd.Env = append(os.Environ(),
		"GOFLAGS=-buildvcs=false", "MAKEFLAGS=", "GIT_CONFIG_GLOBAL=", "GIT_CONFIG_NOSYSTEM=1",
		"GIT_AUTHOR_NAME=a", "GIT_AUTHOR_EMAIL=a@b", "GIT_AUTHOR_DATE=2001-02-03T00:00:00Z",
		"GIT_COMMITTER_NAME=a", "GIT_COMMITTER_EMAIL=a@b", "GIT_COMMITTER_DATE=2002-03-04T01:06:07+02:00")
	out, err := cmd.Output()
	require.NoError(p.t, err, "%s %q", name, args)
	return strings.TrimSpace(string(out))
}

func (p stubProject) buildAndRun() string {
	p.t.Helper()
	p.run("make", "build")
	return p.run("bin/leasenode")
}
