// Package report renders a run and its verdict as a self-contained report.html, plus a porcupine
// visualization of every key that is not linearizable.
//
// The timeline shows the holders' local views and the cluster's grants, not individual operations.
// Cluster times are mapped to the harness clock through nearby responses, so they are accurate to
// within a request's latency.
package report
