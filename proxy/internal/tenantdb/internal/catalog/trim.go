package catalog

import (
	"cmp"
	"slices"
	"time"
)

// This file decides which entries of an [Archive] to delete. A segment that has no logs is "bare".

const (
	// Each start has to list the chains of the segments. So there are at most maxLogged that have logs, and at most
	// maxBare others, unless all chains together have no more than maxFiles.
	maxLogged = 128
	maxBare   = 16
	maxFiles  = 384
	// maxCopies is how many times the size of its database a tenant's directory may take, besides what its logs leave
	// of [Limits].Bytes.
	maxCopies = 4
	// usualLogged is how many segments have logs at most, unless some have ended early, as at each large upload. That
	// many keep them even if their bases exceed maxCopies.
	usualLogged = segmentsPerRetention + segmentsPerBytes
	// maxError overrides the limits on bare segments: one stays if an export would otherwise be too early by more than
	// that part of its age. That takes up to about 70.
	maxError = 0.25
)

// retainedOrigins is how many epochs keep the version from which they have started, whatever space that takes. That is
// the last one before an import, a command or a migration, which is what an operator most often needs back.
const retainedOrigins = 8

// A release that keeps crashing has any number of short epochs, which must not displace the version from before it.
// So the retainedRuns epochs that have run longest keep their last version, whatever space that takes. So do the next
// retainedMoves after each, because a rolling deployment can move the old release among its replicas first.
const (
	retainedRuns  = 16
	retainedMoves = 4
)

// Trim returns the entries of a to keep, and whether it has dropped any before their time. c has the chains of the bases.
// A wrong value of now can cost earlier versions, but never the head.
func (a Archive) Trim(c Catalog, now time.Time, l Limits) (kept Archive, dropped bool) {
	if l.Retention == 0 {
		return nil, false
	}
	segments, origins := a.split()
	t := trimming{Limits: l, now: now, segments: segments}
	t.rejoin(c)
	t.expire()
	origins = t.retained(origins)
	unexpired := len(t.entries())
	t.dropLogs()
	t.dropBases(c, origins.Kept())
	kept = t.entries()
	return kept.With(origins...), len(kept) < unexpired
}

type trimming struct {
	Limits
	now      time.Time
	segments []segment
}

func (t *trimming) entries() Archive { return Archive(slices.Concat(t.segments...)) }

// began and ended return the period in which a segment is exact. Both are zero if it has only summaries left.
func (s segment) began() time.Time {
	for _, e := range s {
		if e.Kind != Summary {
			return e.Began
		}
	}
	return time.Time{}
}

func (s segment) ended() time.Time {
	for _, e := range slices.Backward(s) {
		if e.Kind == Base && e.Gap {
			return e.Began
		}
		if e.Kind != Summary {
			return e.Ended
		}
	}
	return time.Time{}
}

func (s segment) isBare() bool { return len(s) == 1 && s[0].Kind == Base }

// rejoin gives up the bases that have arrived late, in the middle of a segment. Their files are gone, so the logs after
// them must not outlast those before them.
func (t *trimming) rejoin(c Catalog) {
	steps := c.steps()
	for i := 1; i < len(t.segments); i++ {
		previous, s := t.segments[i-1], t.segments[i]
		isLate := !s.isBare() && !steps[s[0].Version].restorable && steps[previous[0].Version].restorable
		if isLate && s.ended().Sub(previous.began()) <= t.Retention/segmentsPerRetention {
			t.segments = slices.Replace(t.segments, i-1, i+1, slices.Concat(previous, s[1:]))
			i--
		}
	}
}

// hasExpired reports whether a version with those times is past the retention. If the clock of its own upload was
// ahead, only its replacement counts.
func (t *trimming) hasExpired(written, replaced time.Time) bool {
	return t.now.Sub(replaced) >= t.Retention && (t.now.Sub(written) >= t.Retention || written.After(t.now))
}

// expire keeps each segment until its last version was replaced, which is when the next one begins at the latest.
func (t *trimming) expire() {
	if len(t.segments) == 0 {
		return
	}
	last := t.segments[len(t.segments)-1]
	replaced := slices.MaxFunc([]time.Time{last[0].Ended, last.ended()}, time.Time.Compare)
	for i, s := range slices.Backward(t.segments) {
		if t.hasExpired(s.ended(), replaced) {
			t.segments = slices.Delete(t.segments, i, i+1)
		}
		for _, known := range []time.Time{s[0].Ended, s.began()} {
			if !known.IsZero() && !known.After(t.now) {
				replaced = known
			}
		}
	}
}

// retained returns the origins that are kept.
func (t *trimming) retained(origins Archive) (kept Archive) {
	origins = slices.DeleteFunc(origins, func(e Entry) bool { return t.hasExpired(e.Began, e.Ended) })
	var longest Archive
	if t.KeepsLongestRuns {
		longest = slices.SortedFunc(slices.Values(origins), func(e, f Entry) int {
			return cmp.Or(cmp.Compare(f.Run, e.Run), f.Version.Compare(e.Version))
		})[:min(len(origins), retainedRuns)]
	}
	isLong := func(e Entry) bool { return slices.Contains(longest, e) }
	for i, e := range origins {
		if i >= len(origins)-retainedOrigins || slices.ContainsFunc(origins[max(0, i-retainedMoves):i+1], isLong) {
			kept = append(kept, e)
		}
	}
	return kept
}

// errorOf returns by what part of its age an export could be too early, if there were no version within a period. The
// minute keeps it finite for the newest versions.
func (t *trimming) errorOf(began, ended time.Time) float64 {
	return ended.Sub(began).Seconds() / (t.now.Sub(ended).Abs().Seconds() + time.Minute.Seconds())
}

// cheapest returns the index of the segment with the lowest cost, among those that have one, or -1.
func (t *trimming) cheapest(cost func(i int) (float64, bool)) int {
	best, lowest := -1, 0.0
	for i := range t.segments {
		if c, ok := cost(i); ok && (best < 0 || c < lowest) {
			best, lowest = i, c
		}
	}
	return best
}

// logged returns how many segments have logs.
func (t *trimming) logged() (count int) {
	for _, s := range t.segments {
		if !s.isBare() {
			count++
		}
	}
	return count
}

func (t *trimming) dropLogs() {
	for t.logged() > maxLogged || t.entries().Bytes() > t.Bytes {
		t.dropCheapestLogs()
	}
}

// dropCheapestLogs gives up the logs that cover the least time for their age and size. So a burst of writes, or a release
// that keeps crashing, displaces itself, and not the history before it. The newest segment, which is still growing, goes
// last.
func (t *trimming) dropCheapestLogs() {
	logged := t.logged()
	i := t.cheapest(func(i int) (float64, bool) {
		s := t.segments[i]
		isSpared := i == len(t.segments)-1 && logged > 1
		return t.errorOf(s.began(), s.ended()) / float64(1+Archive(s).Bytes()), !s.isBare() && !isSpared
	})
	if t.segments[i][0].Kind == Base {
		t.segments[i] = t.segments[i][:1]
	} else {
		t.segments = slices.Delete(t.segments, i, i+1)
	}
}

// dropBases gives up the bare segments that are closest to their neighbors, for their age.
func (t *trimming) dropBases(c Catalog, origins []Version) {
	steps := c.steps()
	// Allow for the largest size that the database has had. If somebody deletes all its data by mistake, the limit
	// must not shrink with it, and discard the versions from before the mistake.
	databaseBytes := Bytes(steps.chains(c.Head()))
	for _, f := range c.Files {
		databaseBytes = max(databaseBytes, f.Size)
	}
	maxBytes := t.Bytes - t.entries().Bytes() + maxCopies*databaseBytes
	hasRoom := !t.NoLogs && t.Bytes > 0
	for {
		kept := slices.Clone(origins)
		for _, s := range t.segments {
			kept = append(kept, s[0].Version)
		}
		files, logged := steps.chains(kept...), t.logged()
		isTooLarge := Bytes(files) > maxBytes
		if hasRoom && !isTooLarge && (len(t.segments)-logged <= maxBare || len(files) <= maxFiles) {
			return
		}
		i := t.cheapest(func(i int) (float64, bool) {
			if i == 0 || i == len(t.segments)-1 || !t.segments[i].isBare() {
				return 0, false
			}
			cost := t.errorOf(t.segments[i-1].ended(), t.segments[i+1].began())
			return cost, cost <= maxError
		})
		switch {
		case i >= 0:
			t.segments = slices.Delete(t.segments, i, i+1)
		case isTooLarge && logged > usualLogged: // a small log can hold on to a whole copy of the database
			t.dropCheapestLogs()
		default:
			return
		}
	}
}
