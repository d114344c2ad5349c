package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// newConfig returns a configuration that runs "go test" with args.
func newConfig(t *testing.T, rules, args string) config {
	t.Helper()
	path := filepath.Join(t.TempDir(), "skips")
	if err := os.WriteFile(path, []byte(rules), 0o600); err != nil {
		t.Fatal(err)
	}
	return config{rulesFile: path, target: "ci", command: strings.Fields("go test -vet=off " + args)}
}

func TestRun(t *testing.T) {
	for name, c := range map[string]struct {
		rules, args, want string
		ok                bool
	}{
		"pass":           {"", "-run Pass", "ok  \t", true},
		"failure":        {"", "-run Pass|Fail", "wrong result", false},
		"crash":          {"", "-run Pass|Exit", "about to exit", false},
		"build failure":  {"", "-gcflags=-lang=go1.1", "requires go1.22", false},
		"no tests":       {"", "-run Nothing", "no tests ran", false},
		"unlisted skip":  {"", "-short -run Slow", "too slow", false},
		"allowed skip":   {"# comment\nci allow TestSlow/a+b the reason", "-short -run Slow", "the reason", true},
		"another target": {"other allow TestSlow/a+b the reason", "-short -run Slow", "not listed", false},
		"excluded":       {"ci exclude TestFail why\nci exclude TestSlow/a+b why", "-run Fail|Slow", "1 passed, 0 failed", true},
		"missing reason": {"ci allow TestSlow", "", "skips:1", false},
		"unknown action": {"ci ignore TestSlow why", "", "skips:1", false},
	} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			err := run(newConfig(t, c.rules, c.args+" ./testdata/sample"), &out)
			got := fmt.Sprintln(&out, err)
			if (err == nil) != c.ok || !strings.Contains(got, c.want) || strings.Contains(got, "noise") {
				t.Errorf("want success %t and %q, got:\n%s", c.ok, c.want, got)
			}
		})
	}
}

func TestResumeRunsOnlyDeferredTests(t *testing.T) {
	first := newConfig(t, "", "-short -run Pass|Slow ./testdata/sample")
	second := newConfig(t, "", "")
	first.deferFile = filepath.Join(t.TempDir(), "deferred")
	second.resumeFile = first.deferFile
	if err := run(first, t.Output()); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if err := run(second, &out); err != nil || !strings.Contains(out.String(), "2 passed, 0 failed, 0 skipped") {
		t.Errorf("%v\n%s", err, &out)
	}
}

// Rules have no package, so each must name exactly one test in the repository.
func TestRulesNameExistingTests(t *testing.T) {
	rules, err := readRules("../../.ci/skips")
	if err != nil {
		t.Fatal(err)
	}
	declared, err := exec.Command("grep", "-rh", "--include=*_test.go", "^func Test", "../..").Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range rules {
		name, _, _ := strings.Cut(r.test, "/")
		if n := strings.Count(string(declared), "func "+name+"("); n != 1 && name != "container-engine" {
			t.Errorf(".ci/skips: found %d tests named %s, want 1", n, name)
		}
	}
}
