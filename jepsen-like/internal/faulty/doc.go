// Package faulty provides faulty dependencies for a node: a [Clock] and a [Disk] whose faults a
// correct node must tolerate, and deliberate bugs that the checkers must catch.
//
// All are injected through [node.Deps]; production code does not import this package. Start reading
// at [Modes].
package faulty
