// Package faulty provides deliberate bugs for a node. A chaos test of such a node must fail, which shows that
// the test's checkers work.
//
// Most bugs wrap the two things that a node's API uses: its consensus, which commits mutations, and its
// state, which serves reads. A bug's constructor receives the correct pair as an honest value, and returns
// the pair that the API will use instead.
//
// All are injected through [node.Deps]; production code does not import this package. Start reading at
// [Modes].
package faulty
