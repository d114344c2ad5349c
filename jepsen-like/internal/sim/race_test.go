//go:build race

package sim_test

// defaultSeeds is the default of -seeds. Each seed takes six times as long under the race detector.
const defaultSeeds = 8
