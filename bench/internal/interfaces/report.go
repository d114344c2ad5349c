package interfaces

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/report"
)

// maxGrowth limits the time at the large size, as a multiple of that at the usual one. It is twice linear growth.
const maxGrowth = 2 * scale

const intro = `# The CLI, HTTP and the clients

This benchmark times each operation through each interface, at a usual size and at ten times that. One caller uses a
cluster of three nodes on loopback, and starts at the leader. The interfaces take turns.

- A **time** is for all the keys. It is the median of the rounds, with their range in parentheses.
- **Growth** is the time at the large size divided by that at the usual size. 10 is linear, and the target is at most %d.
- The **ratio to Go** and the **client's CPU time** are for the large size.

The CLI starts a process for each command, and prints JSON. HTTP is Go's net/http, with one connection.`

func (op operation) section() report.Section {
	return map[operation]report.Section{
		acquire: {Title: "Acquire", Text: "The caller acquires new keys, one after another. Python does so through a Holder."},
		renew:   {Title: "Renew", Text: "The caller renews each of those leases once, one after another."},
		list:    {Title: "List", Text: "The caller lists the keys with a prefix, in pages of 1,000."},
		history: {Title: "History", Text: "The caller reads the history of those keys, which has one entry for each, in pages of 1,000."},
		watch:   {Title: "Watch", Text: "The caller starts a watch of those keys, and reads until their listing is complete."},
	}[op]
}

func (b *benchmark) report() *report.Report {
	r := &report.Report{
		Intro: fmt.Sprintf(intro, maxGrowth),
		Facts: []report.Fact{{Name: "measurements", Text: fmt.Sprintf("%d rounds at each size, after one of warm-up", b.plan.rounds)}},
	}
	for _, op := range operations() {
		heading := func(size int) string { return report.Count(b.plan.keys(op, size)) + " keys, ms" }
		table := report.Table{Columns: []string{
			"interface", heading(1), heading(scale), "growth", "ratio to Go", "client's CPU time per key, µs",
		}}
		for _, d := range b.drivers {
			if d.calls[op] == nil {
				table.Add(d.name, "not in this client")
				continue
			}
			usual, large := b.milliseconds(cell{op, d.name, 1}), b.milliseconds(cell{op, d.name, scale})
			growth := measure.Median(large) / measure.Median(usual)
			ratio := ""
			if reference := b.milliseconds(cell{op, goName, scale}); len(reference) > 0 {
				ratio = fmt.Sprintf("%.1f", measure.Median(large)/measure.Median(reference))
			}
			table.Add(d.name, report.Summary(usual), report.Summary(large), fmt.Sprintf("%.1f", growth), ratio,
				report.Summary(b.cpuPerKey(cell{op, d.name, scale})))
			r.Targets = append(r.Targets, report.Target{
				Name:    fmt.Sprintf("growth of %s through %s", op, d.name),
				Verdict: report.MetIf(growth <= maxGrowth),
			})
		}
		r.Body += op.section().Markdown(2) + table.Markdown()
	}
	return r
}

// milliseconds returns the time of each round.
func (b *benchmark) milliseconds(c cell) (times []float64) {
	for _, s := range b.samples[c] {
		times = append(times, float64(s.elapsed)/float64(time.Millisecond))
	}
	return times
}

// cpuPerKey returns the microseconds of CPU time for one key, in each round.
func (b *benchmark) cpuPerKey(c cell) (times []float64) {
	for _, s := range b.samples[c] {
		times = append(times, float64(s.cpu)/float64(time.Microsecond)/float64(b.plan.keys(c.op, c.size)))
	}
	return times
}
