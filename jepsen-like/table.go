package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// row aggregates the runs that include one kind of fault.
type row struct {
	times    int // injections
	runs     int
	examined map[string]int
	found    map[string]int
}

// printTable prints a Markdown table that shows, for each kind of fault, how many items each
// checker examined in the runs that include it.
func printTable(w io.Writer, dirs []string) error {
	rows := map[string]*row{}
	var names []string
	for _, dir := range dirs {
		run, _, err := readRun(dir)
		if err != nil {
			return err
		}
		v := check.Run(run, optionsFor(run))
		if names == nil {
			names = checkNames(v)
		}
		times := map[string]int{allRuns: len(run.Faults)}
		for _, fault := range run.Faults {
			times[fault.Kind]++
		}
		for kind, n := range times {
			if rows[kind] == nil {
				rows[kind] = &row{examined: map[string]int{}, found: map[string]int{}}
			}
			rows[kind].add(n, v)
		}
	}
	fmt.Fprintf(w, "| fault | times | runs | %s |\n|%s\n", strings.Join(names, " | "), strings.Repeat(" --- |", len(names)+3))
	for _, about := range nemesis.Kinds() {
		rows[string(about.Kind)].print(w, string(about.Kind), names)
	}
	rows[allRuns].print(w, allRuns, names)
	return nil
}

// allRuns labels the row of totals.
const allRuns = "all runs"

func checkNames(v check.Verdict) []string {
	var names []string
	for _, c := range v.Checks {
		names = append(names, c.Name)
	}
	return names
}

func (r *row) add(times int, v check.Verdict) {
	r.times += times
	r.runs++
	for _, c := range v.Checks {
		if c.Status != check.Skipped {
			r.examined[c.Name] += c.Examined
		}
		r.found[c.Name] += c.Found
	}
}

// print prints r, unless it is nil. Violations are bold.
func (r *row) print(w io.Writer, name string, names []string) {
	if r == nil {
		return
	}
	fmt.Fprintf(w, "| %s | %d | %d |", name, r.times, r.runs)
	for _, check := range names {
		fmt.Fprintf(w, " %d", r.examined[check])
		if r.found[check] > 0 {
			fmt.Fprintf(w, " **(violations: %d)**", r.found[check])
		}
		fmt.Fprint(w, " |")
	}
	fmt.Fprintln(w)
}
