// Package report renders a chaos run and its verdict as a self-contained report.html. For each key whose
// operations are not linearizable, it adds a "picture": a page drawn by porcupine, the linearizability checker.
// Start reading at [Write].
//
// The report's timeline shows who owned each key, twice: as the holders believed (their local views), and as
// the cluster granted it. Its axis is the harness clock, the real time since the run began. Cluster times are
// mapped to that clock through nearby responses, so they are accurate to within a request's latency.
package report
