package guardtest

import (
	"slices"
	"strings"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/lease"
)

// Checks returns all checks. They are independent of each other and of their order.
func Checks() []Check {
	return slices.Concat(ruleChecks(), memoryChecks(), raceChecks())
}

func ruleChecks() []Check {
	return []Check{
		{"an older token is rejected after a newer one", olderIsRejected},
		{"an older token is rejected after an equal one", olderIsRejectedAfterEqual},
		{"a rejected write does not change the stored token", rejectedDoesNotCount},
		{"similar keys are independent", keysAreIndependent},
		{"epochs are compared as numbers", epochsAreNumbers},
		{"the epochs of a restored cluster supersede earlier ones", restoredClusterIsNewer},
		{"an invalid token is rejected and not stored", invalidIsRejected},
	}
}

func olderIsRejected(t *checkRun) {
	p := t.open()
	p.accepted(t.token("", 5), "a")
	p.rejected(t.token("", 4), 5)
	p.accepted(t.token("", 7), "b")
	p.rejected(t.token("", 5), 7)
	p.rejected(t.token("", 6), 7)
}

func olderIsRejectedAfterEqual(t *checkRun) {
	p := t.open()
	p.accepted(t.token("", 5), "a")
	p.accepted(t.token("", 5), "b")
	p.rejected(t.token("", 4), 5)
	p.accepted(t.token("", 5), "b") // which changes nothing
	p.rejected(t.token("", 4), 5)
}

func rejectedDoesNotCount(t *checkRun) {
	p := t.open()
	p.accepted(t.token("", 5), "a")
	p.rejected(t.token("", 2), 5)
	p.rejected(t.token("", 3), 5)
	p.accepted(t.token("", 5), "b")
}

// keysAreIndependent uses keys that databases and URLs often conflate.
func keysAreIndependent(t *checkRun) {
	p := t.open()
	names := []string{"Orders/7", "orders/7", "orders/7 ", "orders-7", "orders/7/", "orders%2F7", "órders/7", "o\u0301rders/7", "orders/77"}
	names = append(names, strings.Repeat("o", lease.MaxKeyBytes-len(t.keys)), strings.Repeat("o", lease.MaxKeyBytes-len(t.keys)-1))
	for i, name := range names {
		p.accepted(t.token(name, uint64(100-i)), name)
	}
	for i, name := range names {
		p.rejected(t.token(name, uint64(99-i)), uint64(100-i))
		p.has(t.token(name, 1).Key, name)
	}
}

func epochsAreNumbers(t *checkRun) {
	p := t.open()
	p.accepted(t.token("", 9), "a")
	p.accepted(t.token("", 10), "b")
	p.rejected(t.token("", 9), 10)
	p.accepted(t.token("", 100), "c")
	p.rejected(t.token("", 99), 100)
	// These epochs are equal as float64 values or JavaScript numbers.
	p.accepted(t.token("", 1<<53+1), "d")
	p.rejected(t.token("", 1<<53), 1<<53+1)
	p.accepted(t.token("", lease.MaxEpoch), "e")
	p.rejected(t.token("", lease.MaxEpoch-1), lease.MaxEpoch)
}

// restoredClusterIsNewer uses the epochs of a restored cluster, which start at the Unix time in
// microseconds.
func restoredClusterIsNewer(t *checkRun) {
	p := t.open()
	const restored = 1_800_000_000_000_000
	p.accepted(t.token("", 3), "a")
	p.accepted(t.token("", restored+1), "b")
	p.rejected(t.token("", 4), restored+1)
	p.accepted(t.token("", restored+2), "c")
	p.rejected(t.token("", restored+1), restored+2)
}

func invalidIsRejected(t *checkRun) {
	p := t.open()
	p.accepted(t.token("", 5), "a")
	for _, epoch := range []uint64{0, lease.MaxEpoch + 1, 1<<64 - 1} {
		p.invalid(t.token("", epoch), "epoch")
	}
	p.invalid(guard.Token{Epoch: 9}, "key")
	p.accepted(t.token("", 5), "b")
}

func memoryChecks() []Check {
	return []Check{
		{"the newest token survives a process restart", newestOutlivesProcess},
		{"the newest token is known to every process", newestIsShared},
	}
}

func newestOutlivesProcess(t *checkRun) {
	p := t.open()
	p.accepted(t.token("", 5), "a")
	p.rejected(t.token("", 4), 5)
	t.close()
	p = t.open()
	p.rejected(t.token("", 4), 5)
	p.accepted(t.token("", 5), "b")
	t.close()
	p = t.open()
	p.accepted(t.token("", 6), "c")
	p.rejected(t.token("", 5), 6)
}

func newestIsShared(t *checkRun) {
	first, second := t.open(), t.open()
	first.accepted(t.token("", 5), "a")
	second.accepted(t.token("", 6), "b")
	first.rejected(t.token("", 5), 6)
	first.accepted(t.token("", 7), "c")
	second.rejected(t.token("", 6), 7)
	second.accepted(t.token("", 7), "d")
}
