package failover

import (
	"slices"
	"time"
)

// Window holds the latest three samples of a duration: enough to ignore an outlier, and few enough
// to follow a change when each sample takes seconds. The zero value is empty. It is not safe for
// concurrent use.
type Window struct {
	samples [3]time.Duration // a ring buffer; unused elements are 0
	count   int
}

// Add records a sample.
func (w *Window) Add(d time.Duration) {
	w.samples[w.count%len(w.samples)] = d
	w.count++
}

// Count returns the number of samples that were ever added.
func (w Window) Count() int { return w.count }

// Min returns the lowest sample, or 0 until the window is full.
func (w Window) Min() time.Duration { return slices.Min(w.samples[:]) }

// Last returns the latest sample, or 0 if there is none.
func (w Window) Last() time.Duration { return w.samples[max(0, w.count-1)%len(w.samples)] }

// Median returns the median sample, or 0 if there is none.
func (w Window) Median() time.Duration {
	n := min(w.count, len(w.samples))
	slices.Sort(w.samples[:n]) // sorts a copy, because w is passed by value
	return w.samples[n/2]
}
