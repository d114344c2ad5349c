// Package conformance checks an implementation of [lease.Store] or [lease.Watcher] against their rules.
// [BrokenStores] each violate one, to show that this suite and the chaos checkers notice.
//
// To test a store, describe it with a [Subject] and call [Run] and [RunWatch]. The suite does not
// test durability, consensus or performance.
//
// # Reading a check
//
// Each check of the suite is a short script in one of the checks_*.go files:
//
//	a := t.claimant("a")       // sends requests as owner "a", for the key "k", with a TTL of 10 s
//	a.granted(1)               // acquires the key, and expects epoch 1
//	t.wantSuccess(a.renew(1))  // the argument of renew, release and forget is the epoch
//	t.advance(ttl)             // moves the store's clock, which otherwise stands still, by 10 s
//	t.wantLost(a.renew(1))     // expects a LostError; wantHeld expects a HeldError
//
// Keys have a random prefix, t.keys, which t.key adds to a name. After the first failure, which is
// kept in t.err, the remaining steps do nothing.
package conformance
