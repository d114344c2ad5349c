package report

import (
	"fmt"
	"strings"
)

// Document compares leasenode with other systems. It has no targets.
type Document struct {
	// Facts describe the machine, the versions and the command.
	Facts []Fact
	// Results are throughput and latency, Costs the resource usage per write, and Rest that of an idle cluster.
	Results, Costs, Rest []Row
	// Faults are errors that may have made a figure missing or unreliable.
	Faults []string
}

const documentIntro = `# Comparison with etcd and ZooKeeper

This benchmark compares the throughput, latency and failover time of leasenode with those of etcd and ZooKeeper.
All figures come from one run that alternated between the systems. Absolute figures depend on the machine, so
compare the ratios.`

var (
	resultsSection = Section{"Results", `
- A **figure** is the median of the rounds, with their range in parentheses. It is a rate (/s), or a latency at the
  50th or 99th percentile (p50, p99).
- A **ratio** is leasenode's figure divided by the other system's, with the range of the rounds' ratios. Above 1 is
  better for a rate, and below 1 for a latency.`}

	costsSection = Section{"Cost per write", `
These tables show the CPU time (user and system) and the bytes written for one operation, as the kernel reports them
for each process. Lower is better.`}

	restSection = Section{"Cost at rest", `
This is what the leader uses while clients only hold their locks. 10 ms/s of CPU time is 1% of a core. Lower is better.`}
)

// Report renders the document.
func (d Document) Report() *Report {
	out := &Report{Intro: documentIntro, Facts: d.Facts}
	out.Body = tables(resultsSection, d.Results) + tables(costsSection, d.Costs) + tables(restSection, d.Rest)
	if len(d.Faults) > 0 {
		out.Body += Section{Title: "Errors"}.Markdown(2)
		for _, fault := range d.Faults {
			out.Body += fmt.Sprintf("- %s\n", escape(fault))
		}
	}
	return out
}

// tables renders a part of the document, with a table for each section of the rows. It is empty without rows.
func tables(part Section, rows []Row) string {
	if len(rows) == 0 {
		return ""
	}
	var text strings.Builder
	text.WriteString(strings.TrimSuffix(part.Markdown(2), "\n")) // the next heading brings its own empty line
	for _, group := range GroupBy(rows, func(r Row) Section { return r.Section }) {
		table := Table{Columns: []string{
			"figure", "etcd", "ZooKeeper", "leasenode",
			"ratio to etcd", "ratio to ZooKeeper", "ratio to leasenode without TLS",
		}}
		for _, r := range group {
			table.Add(r.Work, r.figure(Etcd), r.figure(ZooKeeper), r.figure(Leasenode),
				r.ratio(Etcd), r.ratio(ZooKeeper), r.ratio(PlainLeasenode))
		}
		text.WriteString(group[0].Section.Markdown(3) + table.Markdown())
	}
	return text.String()
}
