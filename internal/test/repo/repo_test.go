package repo_test

import (
	"go/version"
	"io/fs"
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

// Importing holder must not require a newer Go version than its dependencies do.
func TestGoModRequiresOldestPossibleVersion(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(root, "go.mod"))
	require.NoError(t, err)
	goDirective := regexp.MustCompile(`(?m)^go (\S+)$`).FindSubmatch(text)
	if goDirective == nil {
		t.Fatal("go.mod has no go directive")
	}
	cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", "-f", `{{with .Module}}{{if not .Main}}{{.GoVersion}} {{.Path}}{{end}}{{end}}`, "./holder")
	cmd.Dir = root
	out, err := cmd.Output()
	require.NoError(t, err)
	newest, newestModule := "", ""
	for line := range strings.Lines(string(out)) {
		required, path, _ := strings.Cut(strings.TrimSpace(line), " ")
		if required != "" && (newest == "" || version.Compare("go"+required, "go"+newest) > 0) {
			newest, newestModule = required, path
		}
	}
	if newest == "" || version.Compare("go"+string(goDirective[1]), "go"+newest) > 0 {
		t.Errorf("go.mod requires go %s, but its dependencies require at most %s (%s)", goDirective[1], newest, newestModule)
	}
}

// Calling synctest.Test directly can crash the race detector: see package bubble.
func TestSynctestIsOnlyCalledThroughBubble(t *testing.T) {
	err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		if strings.Contains(string(text), "synctest."+"Test(") {
			t.Errorf("%s calls synctest.Test: call bubble.Test", path)
		}
		return err
	})
	require.NoError(t, err)
}
