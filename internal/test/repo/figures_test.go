package repo_test

import (
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A figure is a measured number. A duration is in seconds.
type figure struct {
	text       string
	value      float64
	precision  float64 // the value of its last digit
	isDuration bool
}

func figuresIn(text string) (figures []figure) {
	for _, found := range regexp.MustCompile(`(\d[\d,]*(?:\.(\d+))?)( m?s\b)?`).FindAllStringSubmatch(text, -1) {
		digits, decimals, unit := found[1], found[2], found[3]
		value, _ := strconv.ParseFloat(strings.ReplaceAll(digits, ",", ""), 64)
		scale := 1.0
		if unit == " ms" {
			scale = 0.001
		}
		figures = append(figures, figure{found[0], value * scale, math.Pow10(-len(decimals)) * scale, unit != ""})
	}
	return figures
}

// rounds reports whether f is measured, rounded to the digits of f.
func (f figure) rounds(measured figure) bool {
	return math.Abs(measured.value-f.value) <= f.precision*0.501
}

// Each figure of the README must round its own cell of a report.
func TestDocsReadmeFiguresMatchReports(t *testing.T) {
	readme := read(t, "README.md")
	for _, c := range []struct {
		phrase  string // of the README, with # for the figure
		report  string
		heading string
		row     string // the first row below the heading that begins with this
		column  int    // from 1
		unit    string // of the cell, if only its row says so
	}{
		{"a median of **#**", "RESULTS", "Failover", "median outage", 3, ""},
		{"against # in etcd", "RESULTS", "Failover", "median outage", 2, ""},
		{"they stop for **#**", "GRAY", "Target: no owner stops when the leader is lost", "leader powered off", 8, ""},
		{"**, against #.\n", "GRAY", "Target: no owner stops when the leader is lost", " | etcd", 8, ""},
		{"make **# acquires/s", "RESULTS", "Acquire", "rate of 128 clients", 4, ""},
		{"ZooKeeper makes #,", "RESULTS", "Acquire", "rate of 128 clients", 3, ""},
		{"etcd # if", "RESULTS", "Acquire against a shared etcd lease", "rate of 128 clients", 2, ""},
		{"or # with a lease per key", "RESULTS", "Acquire", "rate of 128 clients", 2, ""},
		{"at # per acquire", "RESULTS", "Acquire", "p50 of 1 client", 4, ""},
		{"per acquire against #.", "RESULTS", "Acquire", "p50 of 1 client", 3, ""},
		{"writes # GB a day", "RESULTS", "20 idle locks", "written by the leader", 4, ""},
		{"of # with a local directory", "SQLITE", "Writes", "write at 1 MB", 2, " ms"},
		{"and # with an S3 server", "SQLITE", "Writes", "write at 1 MB", 4, " ms"},
	} {
		pattern := strings.Replace(regexp.QuoteMeta(c.phrase), "#", `(\d[\d,.]*(?: m?s)?)`, 1)
		phrase := regexp.MustCompile(pattern).FindStringSubmatch(readme)
		require.NotNil(t, phrase, "the README lacks %q", c.phrase)

		_, section, _ := strings.Cut(read(t, "bench/"+c.report+".md"), "# "+c.heading+"\n")
		row := regexp.MustCompile(`(?m)^\| ` + regexp.QuoteMeta(c.row) + `.*`).FindString(section)
		require.NotEmpty(t, row, "%s.md lacks the row %q under %q", c.report, c.row, c.heading)
		cell, _, _ := strings.Cut(strings.Split(row, "|")[c.column], " (")
		if !figuresIn(phrase[1])[0].rounds(figuresIn(cell + c.unit)[0]) {
			t.Errorf("the README says %q, but %s.md has%s", phrase[0], c.report, cell)
		}
	}
}

// Each bold figure of the performance page must round one of a report, so that a new report reveals an outdated page.
func TestDocsFiguresMatchReports(t *testing.T) {
	var measured []figure
	for _, report := range committedFiles(t, "bench/*.md") {
		measured = append(measured, figuresIn(report)...)
	}
	bold := regexp.MustCompile(`\*\*\d[^*]*\*\*`).FindAllString(read(t, "docs/internals/performance.md"), -1)
	require.NotEmpty(t, bold)
	for _, quoted := range figuresIn(strings.Join(bold, " ")) {
		isSource := func(m figure) bool { return m.isDuration == quoted.isDuration && quoted.rounds(m) }
		if !slices.ContainsFunc(measured, isSource) {
			t.Errorf("performance.md has the figure %s, which is in no report in bench/", quoted.text)
		}
	}
}
