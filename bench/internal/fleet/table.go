package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/report"
)

const legend = `
## Measurements

Cores and writes are means over the window, which starts after the leases are acquired. If they never
are, it covers the attempt. The other figures cover the whole trial. Writes and memory are those of
the highest node. Anonymous and file-backed memory peak separately, and are sampled every second;
saturation, every 5 s. A fence is a key that stops being held: with etcd, when the KeepAlive channel
of its lease closes. etcd's keepalives are not durable. The outage suspends the leader and a follower.

`

const columns = "| scenario | system | held / offered | window | cores, 3 nodes | cores, load | MB/s per node | peak RSS, MiB (anonymous, file) | fences | rejections | peak saturation | notes |\n"

func heading(c config, began time.Time, all results) string {
	var versions []string
	for _, r := range all {
		if r.version != "" && !slices.Contains(versions, r.version) {
			versions = append(versions, r.version)
		}
	}
	text := fmt.Sprintf("# Keeping many leases alive\n\n- Command: `%s`, on %s, in %v\n- Machine, shared by three nodes and the load: %v\n- Versions: %s\n"+
		"- Load: %d holders, a TTL of %v, and up to %d acquires in progress or waiting to retry\n\n",
		c.command, began.UTC().Format(time.DateOnly), time.Since(began).Round(time.Second), proc.ThisMachine(), strings.Join(versions, "; "), c.holders, c.ttl, c.callers)
	if c.leaseScale != 1 || c.timeScale != 1 {
		text += fmt.Sprintf("**Scaled run:** leases × %v, durations × %v. The targets are not scaled.\n\n", c.leaseScale, c.timeScale)
	}
	return text
}

func measurements(all results) string {
	var b strings.Builder
	b.WriteString(legend + columns + strings.Repeat("| --- ", strings.Count(columns, "|")-1) + "|\n")
	for _, r := range all {
		b.WriteString(r.row())
	}
	if r := all.find(overload, leasenode); r != nil {
		b.WriteString("\n## Overload over time\n\nThe capacity is the number of leases held after two TTLs with rejections and less than 2 % of growth.\n\n" +
			"| time | held | fences | rejections | saturation | RSS, MiB | anonymous | file |\n" + strings.Repeat("| --- ", 8) + "|\n")
		const step = 10 * time.Second
		for i, s := range r.samples {
			if i == 0 || i == len(r.samples)-1 || s.at/step > r.samples[i-1].at/step {
				fmt.Fprintf(&b, "| %.0f s | %s | %s | %s | %s | %d | %d | %d |\n", s.at.Seconds(), count(s.held), count(s.fences), count(s.rejections),
					formatSaturation(s.saturation), s.memory.Resident/mib, s.memory.Anonymous/mib, s.memory.File/mib)
			}
		}
	}
	return b.String()
}

func (r result) row() string {
	notes := slices.Clone(r.notes)
	if r.err != nil {
		notes = append(notes, "**"+r.err.Error()+"**")
	}
	figures := strings.Repeat("| ", 8)
	if len(r.samples) > 0 {
		w, s := r.window.summary(), r.samples.summary()
		figures = fmt.Sprintf("%s / %s | %.0f s | %.3f | %.3f | %.2f | %d (%d, %d) | %s | %s | %s",
			count(s.held), count(s.offered), w.duration.Seconds(), w.cores, w.loadCores, w.written,
			s.memory.Peak/mib, s.memory.Anonymous/mib, s.memory.File/mib, count(s.fences), count(s.rejections), formatSaturation(s.saturation))
	}
	return fmt.Sprintf("| %s | %s | %s | %s |\n", r.scenario.name, r.system, figures, oneLine(strings.Join(notes, "; ")))
}

func count(n int64) string { return report.Count(int(n)) }

func oneLine(text string) string { return strings.ReplaceAll(text, "\n", "; ") }

func formatSaturation(v float64) string {
	if v < 0 {
		return "n/a"
	}
	return fmt.Sprintf("%.2f", v)
}
