// Package faulty provides deliberate bugs that the checkers must catch.
//
// All are injected through [node.Deps]; production code does not import this package. Start reading
// at [Modes].
package faulty
