package report

import (
	"math"
	"slices"

	"github.com/leasenode/leasenode/bench/internal/measure"
)

// System names a measured system.
type System string

// The systems.
const (
	Etcd      System = "etcd"
	ZooKeeper System = "ZooKeeper"
	Leasenode System = "leasenode"
	// PlainLeasenode is what leasenode with TLS is compared with. It has a ratio, but its figures are not shown.
	PlainLeasenode System = "leasenode without TLS"
)

// Unit is the unit of a row's figures.
type Unit uint8

// The units.
const (
	PerSecond Unit = iota
	Milliseconds
	Seconds
	Microseconds
	Bytes
	MillisecondsPerSecond
	GigabytesPerDay
	Mebibytes
)

// Aggregate selects how a row summarizes its figures.
type Aggregate uint8

// The aggregates.
const (
	Median Aggregate = iota
	Max
)

// Row is one line of a table. It compares leasenode with the other systems, its peers, on one workload. The
// systems are measured in turn for several rounds, and each round gives one figure per system.
type Row struct {
	Section   Section // rows with the same section share a table
	Work      string  // distinguishes the row from the others of its section
	Unit      Unit
	Aggregate Aggregate
	// Figures are what was measured, by system, in the order of the rounds.
	Figures map[System][]float64
	// Notes annotate a system's figures, or explain their absence.
	Notes map[System]string
}

// Figure returns the aggregate of a system's figures, or NaN if it has none.
func (r Row) Figure(s System) float64 {
	figures := r.Figures[s]
	if len(figures) > 0 && r.Aggregate == Max {
		return slices.Max(figures)
	}
	return measure.Median(figures)
}

// Ratio is leasenode's figure divided by the peer's.
type Ratio struct {
	Value float64
	// Low and High are the range of the ratios of the individual rounds. They are NaN if the systems have
	// different numbers of rounds, or if the row shows the maximum.
	Low, High float64
}

// Ratio returns the ratio to a peer; false if one of the two has no figure, or the peer's
// is 0.
func (r Row) Ratio(peer System) (Ratio, bool) {
	ours := r.Figure(Leasenode)
	theirs := r.Figure(peer)
	if math.IsNaN(ours) || math.IsNaN(theirs) || theirs == 0 {
		return Ratio{}, false
	}
	ratio := Ratio{Value: ours / theirs, Low: math.NaN(), High: math.NaN()}
	if r.Aggregate == Median && len(r.Figures[Leasenode]) == len(r.Figures[peer]) {
		var rounds []float64
		for i, theirs := range r.Figures[peer] {
			rounds = append(rounds, r.Figures[Leasenode][i]/theirs)
		}
		ratio.Low = slices.Min(rounds)
		ratio.High = slices.Max(rounds)
	}
	return ratio, true
}
