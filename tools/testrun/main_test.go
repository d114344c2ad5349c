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

// Each case runs some tests of testdata/sample, for the target "ci".
func TestRun(t *testing.T) {
	for name, c := range map[string]struct {
		rules string // the skips file, with lines of the form TARGET ACTION TEST REASON
		args  string // of "go test"
		want  string // a part of the output or the error
		ok    bool   // whether the run succeeds
	}{
		"pass":          {args: "-run Pass", want: "ok  \t", ok: true},
		"failure":       {args: "-run Pass|Fail", want: "wrong result"},
		"crash":         {args: "-run Pass|Exit", want: "about to exit"},
		"build failure": {args: "-gcflags=-lang=go1.1", want: "requires go1.22"},
		"no tests":      {args: "-run Nothing", want: "no tests ran"},
		"unlisted skip": {args: "-short -run Slow", want: "too slow"},
		"left to full":  {args: "-short -run Pass|Long", want: "1 passed, 0 failed, 1 skipped", ok: true},
		"allowed skip": {
			rules: "# comment\nci allow TestSlow/a+b the reason",
			args:  "-short -run Slow",
			want:  "the reason",
			ok:    true,
		},
		"every target": {rules: "* allow TestSlow/a+b the reason", args: "-short -run Slow", want: "the reason", ok: true},
		"another target": {
			rules: "other allow TestSlow/a+b the reason",
			args:  "-short -run Slow",
			want:  "not listed",
		},
		"excluded": {
			rules: "ci exclude TestFail why\nci exclude TestSlow/a+b why",
			args:  "-run Fail|Slow",
			want:  "2 passed, 0 failed",
			ok:    true,
		},
		"missing reason": {rules: "ci allow TestSlow", want: "skips:1"},
		"unknown action": {rules: "ci ignore TestSlow why", want: "skips:1"},
	} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			err := run(newConfig(t, c.rules, c.args+" ./testdata/sample"), &out)
			got := fmt.Sprintln(&out, err)
			if ok := err == nil; ok != c.ok {
				t.Errorf("success = %t, want %t:\n%s", ok, c.ok, got)
			}
			if !strings.Contains(got, c.want) {
				t.Errorf("output lacks %q:\n%s", c.want, got)
			}
			if strings.Contains(got, "noise") {
				t.Errorf("output includes the log of a passing test:\n%s", got)
			}
		})
	}
}

// Rules have no package, so each must name exactly one test in the repository.
func TestRulesNameExistingTests(t *testing.T) {
	rules, err := readRules("../../.ci/skips")
	if err != nil {
		t.Fatal(err)
	}
	// Another CI step may be reinstalling node_modules.
	declared, err := exec.Command("grep", "-rh", "--include=*_test.go", "--exclude-dir=node_modules",
		"^func Test", "../..").Output()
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
