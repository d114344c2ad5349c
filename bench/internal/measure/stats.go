package measure

import (
	"math"
	"slices"
	"time"
)

// Quantile returns the nearest-rank q-quantile, or 0 if all is empty. It sorts all.
func Quantile(all []time.Duration, q float64) time.Duration {
	if len(all) == 0 {
		return 0
	}
	slices.Sort(all)
	rank := int(math.Ceil(q * float64(len(all))))
	return all[min(max(rank, 1), len(all))-1]
}

// Median returns the median, or NaN if values is empty.
func Median(values []float64) float64 {
	if len(values) == 0 {
		return math.NaN()
	}
	sorted := slices.Sorted(slices.Values(values))
	middle := len(sorted) / 2
	if len(sorted)%2 == 1 {
		return sorted[middle]
	}
	return (sorted[middle-1] + sorted[middle]) / 2
}

// LongestGap returns the longest interval between consecutive successes that ends after from, or 0
// if there is none. It sorts successes.
func LongestGap(successes []time.Time, from time.Time) time.Duration {
	slices.SortFunc(successes, time.Time.Compare)
	var longest time.Duration
	for i := 1; i < len(successes); i++ {
		if successes[i].After(from) {
			longest = max(longest, successes[i].Sub(successes[i-1]))
		}
	}
	return longest
}
