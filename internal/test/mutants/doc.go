// Package mutants contains the mutation tests. Each mutant removes or inverts one rule of
// leasenode, and names the test that must then fail. Mutants are applied at compile time with the
// go command's -overlay flag, so production code needs no hooks.
//
// Start reading at [Table]. A mutant whose pattern does not match exactly once is outdated, and
// fails the test.
package mutants
