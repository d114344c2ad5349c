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

Cores and writes are means over the window, which starts after the leases are acquired. If they never
are, it covers the attempt. The other figures cover the whole trial. Writes and memory are those of
the highest node. Anonymous and file-backed memory peak separately, and are sampled every second;
saturation, every 5 s. A fence is a key that stops being held: with etcd, when the KeepAlive channel
of its lease closes. etcd's keepalives are not durable. The outage suspends the leader and a follower.
In 5k-holders and surge, each key has its own holder and session, and the holders share the clients.
In standalone and overload, the holders are denied sessions, so they renew each lease.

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
		"# Keeping many leases alive\n\nThree nodes share one machine with %d holders, which use a TTL of %v.\n"+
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
			"The capacity is the number of leases held after two TTLs with rejections and less than 2 % of growth.\n\n")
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
