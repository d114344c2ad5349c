// Package repo has no code, only tests of the repository itself: what its scripts hold,
// and what its go.mod requires.
package repo
