// Package repo has no code, only tests of the repository itself: its scripts, its docs
// and its go.mod.
package repo
