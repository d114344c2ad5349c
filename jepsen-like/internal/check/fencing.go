package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// fencing checks that each key's fenced resource received only tokens that were granted, and never
// accepted a token below one that it had accepted before.
//
// A token is the epoch of the writer's lease. The resource numbers the attempts on each key, in Seq, in the
// order in which it decides them.
func fencing(s *subject, result *checkResult) {
	byKey := map[string][]history.Write{}
	for _, w := range s.run.Writes {
		byKey[w.Key] = append(byKey[w.Key], w)
	}
	accepted := 0
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		writes := byKey[key]
		slices.SortStableFunc(writes, func(a, b history.Write) int { return cmp.Compare(a.Seq, b.Seq) })
		s.checkSequence(key, writes, result)
		var highest history.Write // the accepted write with the highest token so far
		for _, w := range writes {
			if !s.grants[key].mayBeGranted(w.Token, anyOwner) {
				result.violation(Violation{
					Key:   key,
					From:  w.At,
					Until: w.At,
					Text: fmt.Sprintf("%q wrote with token %d, which was not granted (write %d)",
						w.Holder, w.Token, w.Seq),
				})
			}
			if !w.Accepted {
				continue
			}
			accepted++
			if w.Token < highest.Token {
				result.violation(Violation{
					Key:   key,
					From:  min(highest.At, w.At),
					Until: max(highest.At, w.At),
					Text: fmt.Sprintf(
						"the resource accepted token %d from %q (write %d) after token %d from %q (write %d)",
						w.Token, w.Holder, w.Seq, highest.Token, highest.Holder, highest.Seq),
				})
				continue
			}
			if highest.Token > 0 && w.Token > highest.Token {
				result.Examined++ // count the changes of token, since only those put fencing to the test
			}
			highest = w
		}
	}
	result.note("%d accepted, %d rejected", accepted, len(s.run.Writes)-accepted)
}

// checkSequence checks that a key's sorted writes are numbered consecutively from 1, and that only stale tokens
// were rejected.
//
// A gap in the numbers means that a write was not reported. With the built-in holders, a gap makes the check
// inconclusive. With a user's program (options.Application), gaps are normal, because a fault may kill the program
// between a write and its report.
func (s *subject) checkSequence(key string, writes []history.Write, result *checkResult) {
	lastByHolder := map[string]history.Write{}
	var highestToken uint64
	missing := 0 // sequence numbers skipped so far
	for i, w := range writes {
		report := func(format string, args ...any) {
			write := fmt.Sprintf("write %d by %q with token %d ", w.Seq, w.Holder, w.Token)
			result.violation(Violation{Key: key, From: w.At, Until: w.At, Text: write + fmt.Sprintf(format, args...)})
		}
		var before history.Write
		if i > 0 {
			before = writes[i-1]
		}
		if w.Seq < 1 || w.Seq == before.Seq {
			report("has a duplicate or missing sequence number")
		}
		missing += max(0, w.Seq-before.Seq-1)
		if previousOfHolder := lastByHolder[w.Holder]; w.At < previousOfHolder.At || w.At < 0 {
			report("has an earlier time than write %d", previousOfHolder.Seq)
		}
		// After a gap, the higher token that justifies a rejection may be in a missing write.
		if !w.Accepted && missing == 0 && w.Token >= highestToken {
			report("was rejected, but no higher token preceded it")
		}
		lastByHolder[w.Holder] = w
		highestToken = max(highestToken, w.Token)
	}
	if missing > 0 && !s.options.Application {
		result.inconclusive("%d writes for key %q were not reported", missing, key)
	}
}
