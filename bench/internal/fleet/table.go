package fleet

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
)

// This file renders the results as Markdown, with one row for each trial. The legend, which is printed in the
// report, explains the columns.

const legend = `
## Measurements

Each row is a trial of one scenario:

- **10k**, **100k** and **1m** hold that many leases. In **10k-4kb**, each lease also has 4 kB of attributes.
- In **dead-holder**, a holder stops, and its leases have to expire.
- In **5k-holders** and **surge**, each key has its own holder and session, and the holders share connections.
  In surge, new holders keep arriving.
- In **standalone** and **overload**, the holders are denied sessions, so they renew each lease separately.
  In overload, they request twice as many leases as the cluster can sustain.
- In **outage**, the leader and a follower are suspended, so the cluster has no quorum.

etcd runs with one lease per holder, or one per key. Unlike leasenode, it does not write renewals to disk.

The columns are:

- **Held / offered**: how many leases were held, and how many the holders wanted.
- **Window**: the period over which cores and disk writes (MB/s) are averaged. It starts when all leases are
  acquired. If that never happens, it is the time spent trying. The other figures cover the whole trial.
- **Cores**: the CPU use of the three nodes together, and of the load generator.
- **MB/s** and **RSS**: the disk writes and resident memory of the node that has the most. Memory is sampled every
  second. Its anonymous and file-backed parts peak at different times, so they need not add up.
- **Fences**: how often a holder had to stop using a key. With etcd, that is when its KeepAlive channel closes.
- **Rejections**: acquires that the cluster rejected because it was overloaded.
- **Saturation**: the load from renewals, sampled every 5 s. At 1, the leader starts to reject new leases.

`

func header() string {
	return report.Header("scenario", "system", "held / offered", "window", "cores, 3 nodes", "cores, load",
		"MB/s per node",
		"peak RSS, MiB (anonymous, file)", "fences", "rejections", "peak saturation", "notes")
}

// report renders the results. The error lists the trials that could not start.
func (c *Suite) report(all results) (_ *report.Report, err error) {
	text, evaluated := targetTable(all, c.ttl)
	intro := fmt.Sprintf(
		"# Keeping many leases alive\n\n"+
			"This benchmark measures the CPU, memory and disk writes that it takes to hold leases.\n"+
			"[Measurements](#measurements) explains the scenarios and the terms.\n\n"+
			"Three nodes share one machine with %d holders, which use a TTL of %v.\n"+
			"Up to %d acquires are in progress or waiting to retry.", c.holders, c.ttl, c.callers)
	out := &report.Report{Intro: intro, Body: text + measurements(all), Targets: evaluated}
	if c.leaseScale != 1 || c.timeScale != 1 {
		out.Intro += fmt.Sprintf("\n\n**Scaled run:** leases × %v, durations × %v. The targets are not scaled.",
			c.leaseScale, c.timeScale)
	}
	for _, r := range all {
		out.AddVersion(r.version)
		if len(r.samples) == 0 {
			err = errors.Join(err, fmt.Errorf("%s, %s: %w", r.scenario.name, r.system, r.err))
		}
	}
	return out, err
}

// measurements renders the table of all trials and, if the overload scenario was run, its timeline.
func measurements(all results) string {
	var b strings.Builder
	b.WriteString(legend + header())
	for _, r := range all {
		b.WriteString(r.row())
	}
	if r := all.find(overload, leasenode); r != nil {
		b.WriteString("\n## Overload over time\n\n" +
			"The cluster is at capacity when, for two TTLs, it rejects acquires and the held leases grow by under 2 %.\n\n")
		b.WriteString(report.Header("time", "held", "fences", "rejections", "saturation", "RSS, MiB", "anonymous",
			"file"))
		const step = 10 * time.Second
		for i, s := range r.samples {
			// Show the first sample of every 10 s, and the last one of all.
			beginsStep := i == 0 || s.at/step > r.samples[i-1].at/step
			if beginsStep || i == len(r.samples)-1 {
				b.WriteString(report.Line(fmt.Sprintf("%.0f s", s.at.Seconds()), count(s.held), count(s.fences),
					count(s.rejections),
					formatSaturation(s.saturation), s.memory.Resident/mib, s.memory.Anonymous/mib, s.memory.File/mib))
			}
		}
	}
	return b.String()
}

// row renders a trial. One that could not start has no samples, so its row has only the notes.
func (r result) row() string {
	notes := slices.Clone(r.notes)
	if r.err != nil {
		notes = append(notes, "**"+r.err.Error()+"**")
	}
	if len(r.samples) == 0 {
		return report.Line(r.scenario.name, r.system, "", "", "", "", "", "", "", "", "", strings.Join(notes, "; "))
	}

	window := r.window.summary() // the measured part of the trial
	s := r.samples.summary()     // the whole trial
	notes = append(notes, fmt.Sprintf("RSS at the end of the window %d MiB", r.restingMemory()/mib))
	if window.saturation >= 0 {
		notes = append(notes, "peak saturation in the window "+formatSaturation(window.saturation))
	}

	return report.Line(
		r.scenario.name,
		r.system,
		count(s.held)+" / "+count(s.offered),
		fmt.Sprintf("%.0f s", window.duration.Seconds()),
		fmt.Sprintf("%.3f", window.cores),
		fmt.Sprintf("%.3f", window.loadCores),
		fmt.Sprintf("%.2f", window.written),
		fmt.Sprintf("%d (%d, %d)", s.memory.Peak/mib, s.memory.Anonymous/mib, s.memory.File/mib),
		count(s.fences),
		count(s.rejections),
		formatSaturation(s.saturation),
		strings.Join(notes, "; "),
	)
}

// restingMemory returns the resident bytes at the end of the window. The peak is reached earlier, while the leases
// are being acquired.
func (r result) restingMemory() int64 { return r.window[len(r.window)-1].memory.Resident }

func count(n int64) string { return report.Count(int(n)) }

func formatSaturation(v float64) string {
	if v < 0 { // unknownSaturation
		return "n/a"
	}
	return fmt.Sprintf("%.2f", v)
}
