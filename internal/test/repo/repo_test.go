package repo_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const root = "../../.."

// Tests .ci/subjects, which make verify runs.
func TestCommitSubjects(t *testing.T) {
	bash, err := exec.LookPath("bash")
	if err != nil {
		t.Skip("requires bash")
	}
	script, err := filepath.Abs(filepath.Join(root, ".ci/subjects"))
	require.NoError(t, err)
	for subject, wantErr := range map[string]string{
		"holder: stop renewing before the margin is used up":    "",
		"docs: say how to contribute, what is defended":         "",
		"disk, wal: try a sample":                               "",
		"cmd/leasenode: --timeout bounds waits":                 "",
		"internal/rpc/wire: embed what holder needs":            "",
		"fsm: need no file":                                     "",
		"fsm: pass it on":                                       "",
		"fsm: " + strings.Repeat("x", 67):                       "",
		"fsm: " + strings.Repeat("x", 68):                       "73 characters",
		"fsm: " + strings.Repeat("é", 67):                       "what the commit does", // does not start with a verb
		"Stop renewing":                                         "what the commit does",
		"Holder: stop renewing":                                 "what the commit does",
		"holder: Stop renewing":                                 "what the commit does",
		"holder: stop renewing.":                                "what the commit does",
		"holder stop: ":                                         "what the commit does",
		"holder: stopped renewing":                              "a command",
		"holder: stops renewing":                                "a command",
		"holder: stopping early":                                "a command",
		"first: is right\nsecond is wrong\nthird: is right too": "second is wrong",
	} {
		cmd := exec.CommandContext(t.Context(), bash, script, "-")
		cmd.Stdin = strings.NewReader(subject + "\n")
		out, err := cmd.CombinedOutput()
		if rejected := err != nil; rejected != (wantErr != "") || !strings.Contains(string(out), wantErr) {
			t.Errorf(".ci/subjects on %q = %v, %s, want error %q", subject, err, out, wantErr)
		}
	}
}

// CI and the images must build with the Go release that go.mod requires, and the instructions must name it.
func TestGoVersionIsTheSameEverywhere(t *testing.T) {
	read := func(name string) string {
		text, err := os.ReadFile(filepath.Join(root, name))
		require.NoError(t, err)
		return string(text)
	}
	mention := regexp.MustCompile(`(?m)(?:^go |\bGo |golang:|go-version: ")(1\.\d+)`)
	want := mention.FindStringSubmatch(read("go.mod"))
	require.NotNil(t, want, "go.mod has no go directive")
	for _, name := range []string{
		"README.md", "CONTRIBUTING.md", "docs/getting-started/install.md", "deploy/systemd/README.md",
		"deploy/image/Dockerfile", "deploy/compose/demo/Dockerfile", ".ci/install",
		".github/workflows/ci.yml", ".github/workflows/nightly.yml", ".github/workflows/release.yml",
	} {
		found := mention.FindAllStringSubmatch(read(name), -1)
		require.NotEmpty(t, found, "%s names no version of Go", name)
		for _, got := range found {
			require.Equal(t, want[1], got[1], name)
		}
	}
}

// At a second version, a module and all that import it are compiled and analyzed again. For Kubernetes, that takes
// minutes.
func TestModulesRequireTheSameVersions(t *testing.T) {
	requirement := regexp.MustCompile(`(?m)^\t(\S+) (v\S+)`)
	type first struct{ file, version string }
	seen := map[string]first{}
	for file, text := range committedFiles(t, "*go.mod") {
		for _, found := range requirement.FindAllStringSubmatch(text, -1) {
			module, version := found[1], found[2]
			if other, ok := seen[module]; ok && other.version != version {
				t.Errorf("%s requires %s %s, but %s requires %s", file, module, version, other.file, other.version)
			}
			seen[module] = first{file, version}
		}
	}
	require.Contains(t, seen, "k8s.io/client-go")
}
