package main

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

// run must fail if a package such as fsm has less than 85% coverage, or one of its files less than 60%. Some files and
// packages have no minimum.
func TestMinimums(t *testing.T) {
	// file returns a file's lines in a coverage profile. Each has a range, its number of statements, and how often it
	// ran.
	file := func(name string, covered, missed int) string {
		return fmt.Sprintf("%s:1.1,2.1 %d 7\n", module+name, covered) +
			fmt.Sprintf("%s:3.1,4.1 %d 0\n", module+name, missed)
	}
	for name, c := range map[string]struct{ profile, want string }{
		"enough":      {file("fsm/a.go", 85, 15), "<nil>"},
		"package":     {file("fsm/a.go", 8499, 1501), "fsm: coverage is 84.9%, minimum 85%"},
		"file":        {file("fsm/a.go", 100, 0) + file("fsm/b.go", 1, 1), "fsm/b.go: coverage is 50.0%, minimum 60%"},
		"exempt file": {file("fsm/a.go", 100, 0) + file("fsm/errors.go", 0, 1), "<nil>"},
		"subpackage":  {file("internal/consensus/peer/a.go", 0, 1), "<nil>"},
		"empty":       {"", "the profile is empty"},
	} {
		if err := run(strings.NewReader("mode: set\n"+c.profile), io.Discard); fmt.Sprint(err) != c.want {
			t.Errorf("%s: run() = %v, want %s", name, err, c.want)
		}
	}
}
