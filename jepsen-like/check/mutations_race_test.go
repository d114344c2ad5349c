//go:build race

package check_test

// mutateEvery is n where every nth mutation is tried: under the race detector each takes ten times
// as long.
const mutateEvery = 150
