package main

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
)

// A skipped test fails the run, unless the rules file (-rules) has a rule for it with one of these actions.
const (
	allow   = "allow"   // the test may skip itself
	exclude = "exclude" // the test is not run
)

// rule is one line of the rules file: "TARGET ACTION TEST REASON". TARGET is the make target to which it applies.
type rule struct{ target, action, test, reason string }

func (r rule) allows(id testID) bool { return r.action == allow && r.test == id.Test }

func (r rule) excludes(id testID) bool {
	return r.action == exclude && strings.HasPrefix(id.Test+"/", r.test+"/")
}

func readRules(path string) ([]rule, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	var rules []rule
	for i, line := range strings.Split(string(text), "\n") {
		f := strings.Fields(line)
		if len(f) == 0 || strings.HasPrefix(f[0], "#") {
			continue
		}
		if len(f) < 4 || (f[1] != allow && f[1] != exclude) {
			return nil, fmt.Errorf("%s:%d: want TARGET allow|exclude TEST REASON", path, i+1)
		}
		rules = append(rules, rule{target: f[0], action: f[1], test: f[2], reason: strings.Join(f[3:], " ")})
	}
	return rules, nil
}

// writeDeferred implements -defer, which saves the skipped tests for a later run with -resume. It writes one line per
// test: its package and its name.
func writeDeferred(path string, skipped []testID) error {
	var text []byte
	for _, id := range skipped {
		text = fmt.Appendln(text, id.Package, id.Test)
	}
	return os.WriteFile(path, text, 0o644)
}

// readDeferred returns the tests in files from [writeDeferred] that no rule excludes.
func readDeferred(paths []string, rules []rule) ([]testID, error) {
	var deferred []testID
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(string(text)) {
			pkg, test, _ := strings.Cut(strings.TrimSpace(line), " ")
			id := testID{Package: pkg, Test: test}
			if !slices.ContainsFunc(rules, func(r rule) bool { return r.excludes(id) }) {
				deferred = append(deferred, id)
			}
		}
	}
	if len(paths) > 0 && len(deferred) == 0 {
		return nil, fmt.Errorf("%s list no tests", paths)
	}
	return deferred, nil
}

// selection returns the arguments of "go test" that run the tests, without the siblings of a subtest. The packages
// with the most tests start first, so that none runs alone at the end.
func selection(ids []testID) []string {
	var tests []string
	count := map[string]int{}
	for _, id := range ids {
		tests = append(tests, id.Test)
		count[id.Package]++
	}
	packages := slices.SortedFunc(maps.Keys(count), func(a, b string) int {
		return cmp.Or(count[b]-count[a], cmp.Compare(a, b))
	})
	return append([]string{"-run", pattern(tests)}, packages...)
}

// pattern returns a value for -run or -skip that matches exactly the named tests.
func pattern(tests []string) string {
	var alternatives []string
	for _, test := range tests {
		// The go command matches each level of a subtest's name separately, so anchor each.
		levels := strings.ReplaceAll(regexp.QuoteMeta(test), "/", "$/^")
		alternatives = append(alternatives, "^"+levels+"$")
	}
	return strings.Join(alternatives, "|")
}
