// Package report renders benchmark results as Markdown. Every suite returns a [Report]. A
// [Document] builds one from ratios between systems.
package report

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Report is the result of a run.
type Report struct {
	// Intro and Body are the Markdown before and after the facts. Body begins with an empty line, as a [Section] does.
	Intro, Body string
	Facts       []Fact
	Targets     Targets
}

// Fact is a named property of a run, such as the machine or a version.
type Fact struct{ Name, Text string }

// AddVersion records a system's version, unless it is empty or already recorded.
func (r *Report) AddVersion(version string) {
	if f := (Fact{"version", version}); version != "" && !slices.Contains(r.Facts, f) {
		r.Facts = append(r.Facts, f)
	}
}

// Markdown renders the report. Missed targets are listed directly after the introduction.
func (r *Report) Markdown() string {
	var text strings.Builder
	text.WriteString(r.Intro + "\n" + r.Targets.summary() + "\n## Setup\n\n" + Header("", ""))
	for _, f := range r.Facts {
		text.WriteString(Line(f.Name, f.Text))
	}
	return text.String() + r.Body
}

// Verdict is the outcome of a performance target.
type Verdict string

// The verdicts.
const (
	Met    Verdict = "met"
	Missed Verdict = "**missed**"
	// Unmeasured means that a figure or its reference is missing.
	Unmeasured Verdict = "not measured"
)

// MetIf returns Met or Missed.
func MetIf(ok bool) Verdict {
	if ok {
		return Met
	}
	return Missed
}

// Target is an evaluated performance target.
type Target struct {
	Name    string
	Verdict Verdict
}

// Targets are the targets of a run.
type Targets []Target

// Check returns an error if a target was missed, or none was measured.
func (all Targets) Check() (err error) {
	if !slices.ContainsFunc(all, func(t Target) bool { return t.Verdict != Unmeasured }) {
		return errors.New("no target was measured")
	}
	for _, t := range all {
		if t.Verdict == Missed {
			err = errors.Join(err, fmt.Errorf("missed target: %s", t.Name))
		}
	}
	return err
}

// summary lists the targets that were missed or not measured.
func (all Targets) summary() string {
	if len(all) == 0 {
		return ""
	}
	var list strings.Builder
	for _, t := range all {
		if t.Verdict != Met {
			list.WriteString(fmt.Sprintf("- %s: %s\n", t.Name, t.Verdict))
		}
	}
	if list.String() == "" {
		return "\nAll targets were met.\n"
	}
	return "\nAll targets were met, except these:\n\n" + list.String()
}

// Header returns the first two lines of a table.
func Header(columns ...any) string {
	return Line(columns...) + "|" + strings.Repeat(" --- |", len(columns)) + "\n"
}

// Line returns one row of a table.
func Line(cells ...any) string {
	var text strings.Builder
	text.WriteString("|")
	for _, c := range cells {
		text.WriteString(" " + escape(fmt.Sprint(c)) + " |")
	}
	return text.String() + "\n"
}

func escape(text string) string { return strings.NewReplacer("\n", " ", "|", `\|`).Replace(text) }
