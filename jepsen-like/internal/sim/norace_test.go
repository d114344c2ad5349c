//go:build !race

package sim_test

// defaultSeeds is the default of -seeds.
const defaultSeeds = 50
