//go:build race

package sim_test

// defaultSeeds is how many seeds run if nothing is said: under the race detector each
// takes six times as long.
const defaultSeeds = 8
