// Command testrun runs "go test" and fails if a test is skipped without a listed reason.
//
//	testrun -rules FILE -target NAME go test [arguments]
//
// It prints one line per package and the full output of each failure. The rules are in .ci/skips,
// which describes their format. A test that leaves itself to "make test-full" needs no rule.
package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
)

type config struct {
	rulesFile string
	target    string
	command   []string
}

func main() {
	var c config
	flag.StringVar(&c.rulesFile, "rules", "", "`file` that lists the permitted skips")
	flag.StringVar(&c.target, "target", "", "make target whose rules apply")
	flag.Parse()
	c.command = flag.Args()
	if err := run(c, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "testrun:", err)
		os.Exit(1)
	}
}

// run runs the tests, prints a summary, and checks the skipped tests against the rules of c.target. A rule either
// allows a test to skip itself, or excludes it from the run.
func run(c config, out io.Writer) error {
	rules, err := readRules(c.rulesFile)
	if err != nil {
		return err
	}

	rules = slices.DeleteFunc(rules, func(r rule) bool { return r.target != c.target && r.target != "*" })
	command, err := c.commandLine(rules)
	if err != nil {
		return err
	}

	results := newReport(out)
	err = execute(command, results)
	for _, rule := range rules {
		if slices.ContainsFunc(results.skipped, rule.allows) {
			fmt.Fprintf(out, "skip\t%s: %s\n", rule.test, rule.reason)
		}
	}

	fmt.Fprintf(out, "%d passed, %d failed, %d skipped\n", results.passed, results.failed, len(results.skipped))
	if err == nil && results.passed == 0 {
		err = errors.New("no tests ran")
	}
	for _, id := range results.skipped {
		isListed := slices.ContainsFunc(rules, func(r rule) bool { return r.allows(id) })
		if !isListed && !bytes.Contains(results.skipOutput[id], []byte(leftToFull)) {
			err = errors.Join(err, fmt.Errorf("%s in %s was skipped but is not listed in %s:\n%s",
				id.Test, id.Package, c.rulesFile, results.skipOutput[id]))
		}
	}
	return err
}

// commandLine returns c.command with the arguments that select the tests and the output format.
func (c config) commandLine(rules []rule) ([]string, error) {
	if len(c.command) < 2 || c.command[1] != "test" {
		return nil, errors.New(`the command must begin with "go test"`)
	}
	args := []string{"-json"}
	var excluded []string
	for _, r := range rules {
		if r.action == exclude {
			excluded = append(excluded, r.test)
		}
	}

	if len(excluded) > 0 {
		args = append(args, "-skip", pattern(excluded))
	}
	return slices.Concat(c.command[:2], args, c.command[2:]), nil
}

// execute runs the command, and feeds its JSON output to r.
func execute(command []string, r *report) error {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stderr = os.Stderr
	events, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	readErr := r.read(events)
	waitErr := cmd.Wait()
	return errors.Join(readErr, waitErr)
}
