//go:build !race

package check_test

const mutateEvery = 1
