package main

import (
	"fmt"
	"os"
	"regexp"
	"strings"
)

// A skipped test fails the run, unless the rules file (-rules) has a rule for it with one of these actions.
const (
	allow   = "allow"   // the test may skip itself
	exclude = "exclude" // the test is not run
)

// leftToFull begins the message of testsize.Full, which skips a test only under -short.
const leftToFull = "left to make test-full: "

// rule is one line of the rules file: "TARGET ACTION TEST REASON". TARGET is the make target to which it applies.
type rule struct{ target, action, test, reason string }

func (r rule) allows(id testID) bool { return r.action == allow && r.test == id.Test }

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

// pattern returns a value for -skip that matches exactly the named tests.
func pattern(tests []string) string {
	var alternatives []string
	for _, test := range tests {
		// The go command matches each level of a subtest's name separately, so anchor each.
		levels := strings.ReplaceAll(regexp.QuoteMeta(test), "/", "$/^")
		alternatives = append(alternatives, "^"+levels+"$")
	}
	return strings.Join(alternatives, "|")
}
