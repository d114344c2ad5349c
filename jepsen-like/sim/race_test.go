//go:build race

package sim_test

// defaultSeeds is how many seeds run if nothing is said: under the race detector each
// takes six times as long.
const defaultSeeds = 12

// maxProcs is GOMAXPROCS. In Go 1.26 the timers of a synctest bubble share one context of the race
// detector, which can crash if two threads run such timers at once (see golang/go#78156).
const maxProcs = 1
