package report

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/leasenode/leasenode/bench/internal/measure"
)

// This file formats the cells of a [Row], which has one figure per round for each system. A peer is a system with
// which leasenode is compared.

// figure formats a system's aggregate, range and note, as in "1,200/s (1,100 to 1,350); failed".
func (r Row) figure(s System) string {
	var parts []string
	if figures := r.Figures[s]; len(figures) > 0 {
		text := r.Unit.format(r.Figure(s))
		if len(figures) > 1 {
			text += fmt.Sprintf(" (%s to %s)", number(slices.Min(figures)), number(slices.Max(figures)))
		}
		parts = append(parts, text)
	}
	if note := r.Notes[s]; note != "" {
		parts = append(parts, note)
	}
	return strings.Join(parts, "; ")
}

// ratio formats the ratio to a peer, as in "2.50 (2.10 to 2.80)". It is empty if there is none.
func (r Row) ratio(peer System) string {
	ratio, ok := r.Ratio(peer)
	if !ok {
		return ""
	}
	text := number(ratio.Value)
	if !math.IsNaN(ratio.Low) && len(r.Figures[peer]) > 1 {
		text += fmt.Sprintf(" (%s to %s)", number(ratio.Low), number(ratio.High))
	}
	return text
}

func (u Unit) format(v float64) string {
	switch u {
	case PerSecond:
		return number(v) + "/s"
	case Milliseconds:
		return number(v) + " ms"
	case Seconds:
		return number(v) + " s"
	case Microseconds:
		return number(v) + " µs"
	case MillisecondsPerSecond:
		return number(v) + " ms/s"
	case GigabytesPerDay:
		return number(v) + " GB a day"
	case Mebibytes:
		return number(v) + " MiB"
	default:
		return number(v) + " B"
	}
}

// number formats v with a precision that suits its size, and thousands separators.
func number(v float64) string {
	size := math.Abs(v)
	switch {
	case size >= 100 || v == 0:
		return thousands(strconv.FormatFloat(v, 'f', 0, 64))
	case size >= 10:
		return strconv.FormatFloat(v, 'f', 1, 64)
	case size >= 0.1:
		return strconv.FormatFloat(v, 'f', 2, 64)
	default:
		return strconv.FormatFloat(v, 'g', 2, 64)
	}
}

// Summary formats the median of values, and their range if they differ.
func Summary(values []float64) string {
	text := number(measure.Median(values))
	if low, high := slices.Min(values), slices.Max(values); low != high {
		text += fmt.Sprintf(" (%s to %s)", number(low), number(high))
	}
	return text
}

// Count formats n with thousands separators.
func Count(n int) string { return thousands(strconv.Itoa(n)) }

// thousands inserts a comma before every third digit from the right, but not directly after a minus sign.
func thousands(digits string) string {
	for i := len(digits) - 3; i > 0 && digits[i-1] != '-'; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}
