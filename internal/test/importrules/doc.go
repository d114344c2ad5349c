// Package importrules has no code, only the tests of which package may import which.
//
// A package of the module may import those of ours that its row in rules_test.go names,
// and no others: what is in no row fails, so that a new package gets one. What a package
// may not have in its program at all, through others too, is in a second table. A program
// of another module that embeds the holder is compiled, and what it links is looked at.
package importrules
