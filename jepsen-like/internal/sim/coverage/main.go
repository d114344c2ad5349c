// Command coverage prints the statement coverage of the simulation per file and per package, and
// fails if it is too low. It reads a profile of "go test -coverprofile" from standard input; see
// "make simulate COVERAGE=1" and docs/internals/simulation.md.
package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"text/tabwriter"
)

const module = "github.com/leasenode/leasenode/"

// The minimum coverage in percent, of the packages fsm, raftnet and holder and of each of their files.
const (
	minPackage = 85
	minFile    = 60
)

// minimum returns the coverage in percent that a package or a file needs, or 0 if any is enough.
func minimum(name string) int {
	gated := []string{"fsm", "raftnet", "raftnet/internal/raftcompat", "holder", "holder/internal/core"}
	switch {
	case slices.Contains(gated, name):
		return minPackage
	case path.Ext(name) == ".go" && slices.Contains(gated, path.Dir(name)) && exemption(name) == "":
		return minFile
	default:
		return 0
	}
}

// exemption returns why a file has no minimum, or "". It still counts towards its package.
func exemption(file string) string {
	reasons := map[string]string{
		"fsm/errors.go":        "messages of errors that stop a node",
		"holder/clock.go":      "the system clock",
		"holder/nesting.go":    "work that waits for itself, which no workload does",
		"holder/sequencer.go":  "overlapping calls on one lease, which no workload makes",
		"raftnet/disputed.go":  "only after states have diverged",
		"raftnet/testclock.go": "only for leasenode dev --test-clock",
		"raftnet/trace.go":     "tracing",
	}
	return reasons[file]
}

func main() {
	if err := run(os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

type statements struct{ covered, total int }

// run prints the table, and returns an error for each file or package that is below its minimum.
func run(profile io.Reader, out io.Writer) error {
	counts, err := parse(profile)
	if err != nil {
		return err
	}
	var low []error
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		s := counts[name]
		percent := float64(1000*s.covered/s.total) / 10 // rounded down to one decimal
		fmt.Fprintf(table, "%s\t%5.1f%%\t%d/%d\t%s\n", name, percent, s.covered, s.total, exemption(name))
		if percent < float64(minimum(name)) {
			low = append(low, fmt.Errorf("%s: coverage is %.1f%%, minimum %d%%", name, percent, minimum(name)))
		}
	}
	return errors.Join(append(low, table.Flush())...)
}

// parse returns the statements of each file and each package in the profile of one test binary.
//
// Each line, such as "fsm/apply.go:10.2,12.16 3 1", has a block of code, the number of its statements, and
// how often it ran.
func parse(profile io.Reader) (map[string]statements, error) {
	counts := map[string]statements{}
	lines := bufio.NewScanner(profile)
	lines.Scan() // skip the header, such as "mode: set"
	for lines.Scan() {
		var block string
		var size, hits int
		if _, err := fmt.Sscan(lines.Text(), &block, &size, &hits); err != nil {
			return nil, fmt.Errorf("parse %q: %w", lines.Text(), err)
		}
		if size == 0 {
			continue
		}
		file, _, _ := strings.Cut(strings.TrimPrefix(block, module), ":")
		for _, name := range []string{file, path.Dir(file)} {
			s := counts[name]
			s.total += size
			if hits > 0 {
				s.covered += size
			}
			counts[name] = s
		}
	}

	if len(counts) == 0 {
		return nil, errors.Join(errors.New("the profile is empty"), lines.Err())
	}
	return counts, lines.Err()
}
