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
)

const root = "../../.."

// TestSubjects holds what the script that make verify runs says of commit subjects.
func TestSubjects(t *testing.T) {
	bash, err := exec.LookPath("bash")
	if err != nil {
		t.Skip("there is no bash here")
	}
	script, err := filepath.Abs(filepath.Join(root, ".ci/subjects"))
	if err != nil {
		t.Fatal(err)
	}
	for subject, fault := range map[string]string{
		"holder: stop renewing before the margin is used up":    "",
		"docs: say how to contribute, what is defended":         "",
		"disk, wal: try a sample":                               "",
		"cmd/leasenode: --timeout bounds waits":                 "",
		"internal/rpc/wire: embed what holder needs":            "",
		"fsm: need no file":                                     "",
		"fsm: pass it on":                                       "",
		"fsm: " + strings.Repeat("x", 67):                       "",
		"fsm: " + strings.Repeat("x", 68):                       "73 characters",
		"fsm: " + strings.Repeat("é", 67):                       "what the commit does", // it begins with no command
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
		if rejected := err != nil; rejected != (fault != "") || !strings.Contains(string(out), fault) {
			t.Errorf("%q: %v, %s", subject, err, out)
		}
	}
}

// TestGoModAsksForTheOldestRelease holds that whoever embeds the holder is asked for no
// newer Go than the modules that it needs ask for themselves.
func TestGoModAsksForTheOldestRelease(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(root, "go.mod"))
	if err != nil {
		t.Fatal(err)
	}
	ours := regexp.MustCompile(`(?m)^go (\S+)$`).FindSubmatch(text)
	if ours == nil {
		t.Fatal("go.mod has no go directive")
	}
	cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", "-f", `{{with .Module}}{{if not .Main}}{{.GoVersion}} {{.Path}}{{end}}{{end}}`, "./holder")
	cmd.Dir = root
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	newest, of := "", ""
	for line := range strings.Lines(string(out)) {
		asked, path, _ := strings.Cut(strings.TrimSpace(line), " ")
		if asked != "" && (newest == "" || version.Compare("go"+asked, "go"+newest) > 0) {
			newest, of = asked, path
		}
	}
	if newest == "" || version.Compare("go"+string(ours[1]), "go"+newest) > 0 {
		t.Errorf("go.mod asks for go %s; what it needs asks for %s at most (%s)", ours[1], newest, of)
	}
}

// TestBubblesAreStartedByOnePackage holds that no test can crash the race detector in the way that
// package bubble describes.
func TestBubblesAreStartedByOnePackage(t *testing.T) {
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
	if err != nil {
		t.Fatal(err)
	}
}
