package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
)

// testID identifies a test, or a package if Test is empty.
type testID struct{ Package, Test string }

// event is a line of "go test -json"; see "go doc test2json".
type event struct {
	testID
	Action  string
	Output  string
	Elapsed float64
}

// report prints events in the style of a plain "go test" and collects the results.
type report struct {
	out            io.Writer
	running        map[string]map[string][]byte // output so far, by package and test
	passed, failed int
	skipped        []testID
	skipOutput     map[testID][]byte
}

func newReport(out io.Writer) *report {
	return &report{
		out:        out,
		running:    map[string]map[string][]byte{},
		skipOutput: map[testID][]byte{},
	}
}

// read processes events until their end. It prints lines that are not JSON unchanged.
func (r *report) read(events io.Reader) error {
	lines := bufio.NewReader(events)
	for {
		line, err := lines.ReadBytes('\n')
		var e event
		if decodeErr := json.Unmarshal(line, &e); decodeErr == nil {
			r.add(e)
		} else {
			fmt.Fprintf(r.out, "%s", line)
		}
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// add processes one event. A test's output is held back until its result is known, and printed only if it fails.
func (r *report) add(e event) {
	switch e.Action {
	case "build-output":
		fmt.Fprint(r.out, e.Output)
	case "output":
		if strings.HasPrefix(e.Output, "=== ") { // RUN, PAUSE, CONT or NAME
			return
		}
		if r.running[e.Package] == nil {
			r.running[e.Package] = map[string][]byte{}
		}
		tests := r.running[e.Package]
		tests[e.Test] = append(tests[e.Test], e.Output...)
	case "pass", "fail", "skip":
		if e.Test == "" {
			r.finishPackage(e)
		} else {
			r.finishTest(e)
		}
	}
}

func (r *report) finishTest(e event) {
	output := r.running[e.Package][e.Test]
	switch e.Action {
	case "pass":
		r.passed++
	case "fail":
		r.failed++
		fmt.Fprintf(r.out, "=== FAIL %s %s\n%s", e.Package, e.Test, output)
	case "skip":
		r.skipped = append(r.skipped, e.testID)
		r.skipOutput[e.testID] = output
	}
	delete(r.running[e.Package], e.Test)
}

func (r *report) finishPackage(e event) {
	tests := r.running[e.Package]
	switch e.Action {
	case "pass":
		fmt.Fprintf(r.out, "ok  \t%s\t%.3fs\n", e.Package, e.Elapsed)
	case "fail":
		// A timeout or a crash leaves tests without a result.
		for _, test := range slices.Sorted(maps.Keys(tests)) {
			if test != "" {
				fmt.Fprintf(r.out, "=== UNFINISHED %s %s\n%s", e.Package, test, tests[test])
			}
		}
		fmt.Fprintf(r.out, "%s", tests[""]) // the output that belongs to no test
	}
	delete(r.running, e.Package)
}
