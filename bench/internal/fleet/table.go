package fleet

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
)

// This file renders the results as Markdown. The targets come first, then the searches, and then two tables with one
// row for each trial.

const intro = `# Keeping many leases alive

This benchmark measures how many replicas keep their leases when a node is lost, the CPU, memory and disk writes that it
takes to hold leases, and what happens under overload.

The scenarios **libraries** and **proxies** search for the largest fleet that survives a failure. The others are
**trials**, without TLS or CPU limits, in which three nodes share one machine with %d holders, which use a TTL of %v.
Up to %d acquires are in progress or waiting to retry.

A holder normally renews all its leases at once, through a **session**. A lease is **lost** (fenced) when its holder
has to stop using it because it could not renew in time. With etcd, that is when its KeepAlive channel closes.

Each trial runs one of these scenarios on a new cluster:

- **10k** and **100k** hold that many leases.
- In **standalone** and **overload**, the holders are denied sessions, so they renew each lease separately.
  In overload, they request twice as many leases as the cluster can sustain.
- In **outage**, the leader and a follower are suspended, so the cluster has no quorum.

The **window** is the measured part of a trial. It starts when all leases are acquired, or in overload,
when the cluster has reached its limit. If that never happens, it is the time spent trying.

All holders run in one process, the load generator. Its **lag** is the longest time that it took to run a goroutine
whose timer was due. If that exceeds a fifth of the time that a renewal may take, the generator was short of CPU, and
the run is **void**.`

var (
	resourceSection = report.Section{Title: "Resources", Text: `
etcd runs with one lease per holder, or one per key. Unlike leasenode, it does not write renewals to disk.

- **Cores** is the mean CPU use in the window: of the three nodes together, and of the holders.
- **MB/s** is the mean rate of disk writes in the window, on the node that writes most.
- **RSS** is the resident memory of the node that has most, sampled every second. It is shown at the end of the window,
  and at its peak in the whole trial. Its anonymous and file-backed parts peak at different times, so they need not
  add up.`}

	leaseSection = report.Section{Title: "Leases and overload", Text: `
These figures cover the whole trial, unless a column names the window.

- **Held / wanted** is how many leases the holders had at the end, and how many they tried to hold.
- **Rejections** are acquires that the cluster refused because it was overloaded.
- **Saturation** is how late renewals make the leader, relative to its limit. It is sampled every 5 s.
  At 1, the leader starts to reject new leases, to protect the existing ones.`}

	timelineSection = report.Section{Title: "Overload over time", Text: `
The overload trial first finds the cluster's capacity. It is reached when, for two TTLs, acquires are rejected and the
held leases grow by under 2 %. Then the window starts. Lost leases and rejections are totals since the trial began.`}
)

// report renders the results. The error lists the searches and trials that could not start, and the trials
// in which leasenode has lost a lease although it had a quorum.
func (c *Suite) report(searches []search, all results) (_ *report.Report, err error) {
	text, evaluated := targetTable(all, c.ttl)
	out := &report.Report{
		Intro:   fmt.Sprintf(intro, c.holders, c.ttl, c.callers),
		Body:    text + c.searchTables(searches) + measurements(all),
		Targets: evaluated,
	}
	if c.leaseScale != 1 || c.timeScale != 1 {
		out.Intro += fmt.Sprintf("\n\n**Scaled run:** leases × %v, durations × %v. The targets are not scaled.",
			c.leaseScale, c.timeScale)
	}
	for _, s := range searches {
		out.AddVersion(s.version)
		if s.err != nil {
			err = errors.Join(err, fmt.Errorf("%s, %s: %w", s.timing.name, s.system, s.err))
		}
	}
	for _, r := range all {
		out.AddVersion(r.version)
		if len(r.samples) == 0 {
			err = errors.Join(err, fmt.Errorf("%s, %s: %w", r.scenario.name, r.system, r.err))
			continue
		}
		mayLose := r.system != leasenode || r.scenario.name == outage || r.lag.void()
		if lost := r.samples.summary().fences; lost > 0 && !mayLose {
			err = errors.Join(err, fmt.Errorf("%s, %s: %d leases were lost", r.scenario.name, r.system, lost))
		}
	}
	return out, err
}

// measurements renders the tables of all trials, their notes and, if the overload scenario was run, its timeline.
func measurements(all results) string {
	if len(all) == 0 {
		return ""
	}
	text := resourceSection.Markdown(2) + resourceTable(all) + leaseSection.Markdown(2) + leaseTable(all)
	if list := notes(all); list != "" {
		text += report.Section{Title: "Notes on the trials"}.Markdown(2) + list
	}
	if r := all.find(overload, leasenode); r != nil {
		text += timelineSection.Markdown(2) + timeline(r.samples)
	}
	return text
}

func resourceTable(all results) string {
	table := report.Table{Columns: []string{
		"scenario", "system", "window", "cores, 3 nodes", "cores, holders", "MB/s",
		"RSS at the end, MiB", "peak RSS, MiB (anonymous, file)",
	}}
	for _, r := range all.started() {
		window := r.window.summary()
		peak := r.samples.summary().memory
		table.Add(
			r.scenario.name,
			r.systemCell(),
			fmt.Sprintf("%.0f s", window.duration.Seconds()),
			fmt.Sprintf("%.3f", window.cores),
			fmt.Sprintf("%.3f", window.loadCores),
			fmt.Sprintf("%.2f", window.written),
			r.restingMemory()/mib,
			fmt.Sprintf("%d (%d, %d)", peak.Peak/mib, peak.Anonymous/mib, peak.File/mib),
		)
	}
	return table.Markdown()
}

func leaseTable(all results) string {
	table := report.Table{Columns: []string{
		"scenario", "system", "held / wanted", "time to acquire all", "lost",
		"rejections", "peak saturation", "peak saturation in the window", "lag",
	}}
	for _, r := range all.started() {
		s := r.samples.summary()
		fillTime := ""
		if r.fillTime > 0 {
			fillTime = fmt.Sprintf("%.1f s", r.fillTime.Seconds())
		}
		table.Add(
			r.scenario.name,
			r.systemCell(),
			count(s.held)+" / "+count(s.offered),
			fillTime,
			count(s.fences),
			count(s.rejections),
			formatSaturation(s.saturation),
			formatSaturation(r.window.summary().saturation),
			r.lag.cell(),
		)
	}
	return table.Markdown()
}

// notes lists the remarks and the error of each trial that has any.
func notes(all results) (list string) {
	for _, r := range all {
		remarks := slices.Clone(r.notes)
		if r.lag.void() {
			remarks = append(remarks, "**Void: "+r.lag.String()+".**")
		}
		if r.err != nil {
			remarks = append(remarks, "**Failed: "+strings.ReplaceAll(r.err.Error(), "\n", "; ")+"**")
		}
		if len(remarks) > 0 {
			list += fmt.Sprintf("- **%s, %s.** %s\n", r.scenario.name, r.system, strings.Join(remarks, " "))
		}
	}
	return list
}

// timeline shows the first sample of every 10 s, and the last one of all.
func timeline(samples series) string {
	const step = 10 * time.Second
	table := report.Table{Columns: []string{
		"time", "held", "lost", "rejections", "saturation", "RSS, MiB",
		"anonymous, MiB", "file, MiB",
	}}
	for i, s := range samples {
		beginsStep := i == 0 || s.at/step > samples[i-1].at/step
		if beginsStep || i == len(samples)-1 {
			table.Add(fmt.Sprintf("%.0f s", s.at.Seconds()), count(s.held), count(s.fences), count(s.rejections),
				formatSaturation(s.saturation), s.memory.Resident/mib, s.memory.Anonymous/mib, s.memory.File/mib)
		}
	}
	return table.Markdown()
}

// started leaves out the trials that could not start. They have no samples, and so appear only in the notes.
func (all results) started() results {
	return slices.DeleteFunc(slices.Clone(all), func(r result) bool { return len(r.samples) == 0 })
}

// systemCell names the system, and marks a trial that is void or did not complete its scenario.
func (r result) systemCell() string {
	if r.lag.void() {
		return r.system + " (**void**)"
	}
	if r.err != nil {
		return r.system + " (**failed**)"
	}
	return r.system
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
