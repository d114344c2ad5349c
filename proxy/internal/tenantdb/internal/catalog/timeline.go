package catalog

import (
	"slices"
	"time"
)

// Timeline is what is known about the times of a tenant's versions. It selects the version for a time, and says whether
// that is exact.
type Timeline struct {
	head    Version
	archive Archive
	uploads []Upload // ordered by version, each once
}

// NewTimeline returns the timeline of a head, its [Catalog.Uploads] with their times, and its archive.
func NewTimeline(head Version, uploads []Upload, a Archive) *Timeline {
	t := &Timeline{head: head, archive: a}
	var ends []Upload
	for _, e := range a {
		if e.Kind == Log {
			ends = append(ends, Upload{Version: e.From, Time: e.Began}, Upload{Version: e.Version, Time: e.Ended})
		}
	}
	t.Add(slices.Concat(uploads, ends))
	return t
}

// Add adds uploads, such as those of a log.
func (t *Timeline) Add(uploads []Upload) {
	all := slices.Concat(t.uploads, uploads)
	slices.SortStableFunc(all, func(u, v Upload) int {
		if u.Version == v.Version {
			return v.Previous.Compare(u.Previous) // the first stays, so it should know its predecessor
		}
		return u.Version.Compare(v.Version)
	})
	t.uploads = slices.CompactFunc(all, func(u, v Upload) bool { return u.Version == v.Version })
}

// Oldest returns the earliest time of any version, or zero.
func (t *Timeline) Oldest() time.Time {
	if len(t.uploads) == 0 {
		return time.Time{}
	}
	return slices.MinFunc(t.uploads, func(u, v Upload) int { return u.Time.Compare(v.Time) }).Time
}

// At returns the known version that was current at a time, followed by those before it that are not later than that.
//
// If a clock was wrong, times decrease somewhere, and several versions can seem to have been current. At then reports
// that, and takes the one whose own time is closest.
func (t *Timeline) At(at time.Time) (candidates []Upload, ambiguous bool) {
	best := -1
	for i, u := range t.uploads {
		isCurrent := !u.Time.After(at) && (i == len(t.uploads)-1 || t.uploads[i+1].Time.After(at))
		if !isCurrent {
			continue
		}
		ambiguous = best >= 0
		if best < 0 || !u.Time.Before(t.uploads[best].Time) {
			best = i
		}
	}
	for _, u := range slices.Backward(t.uploads[:best+1]) {
		if !u.Time.After(at) {
			candidates = append(candidates, u)
		}
	}
	return candidates, ambiguous
}

// Period is a time in which the history is exact.
type Period struct {
	From time.Time `json:"from"`
	// Until is the first time after it, or zero if it includes the current version.
	Until time.Time `json:"until,omitzero"`
}

// Includes reports whether a time is within p.
func (p Period) Includes(at time.Time) bool {
	return !at.Before(p.From) && (p.Until.IsZero() || at.Before(p.Until))
}

// PeriodOf returns when a version of the timeline is known to have been current. That is empty if it is unknown which
// upload has replaced it.
func (t *Timeline) PeriodOf(v Version) Period {
	i := t.index(v)
	p := Period{From: t.uploads[i].Time, Until: t.uploads[i].Time}
	if v == t.head {
		return Period{From: p.From}
	}
	if i+1 < len(t.uploads) && t.uploads[i+1].Previous == v {
		p.Until = t.uploads[i+1].Time
	}
	first, _ := slices.BinarySearchFunc(t.archive, v, func(e Entry, v Version) int { return e.Version.Compare(v) })
	for _, e := range t.archive[first:] {
		if e.Version != v {
			break
		}
		if (e.Kind == Base || e.Kind == Origin) && !e.Gap {
			p.Until = e.Ended
		}
	}
	return p
}

// index returns that of the first version from v on.
func (t *Timeline) index(v Version) int {
	i, _ := slices.BinarySearchFunc(t.uploads, v, func(u Upload, v Version) int { return u.Version.Compare(v) })
	return i
}

// Periods returns the times that can be restored exactly from c and the archive, unless an object is corrupt. They are
// in order, and do not touch.
func (t *Timeline) Periods(c Catalog) (periods []Period) {
	restorable := map[Version]bool{{}: true}
	for _, f := range c.History() {
		restorable[f.Version] = true
	}
	var all []Period
	for _, e := range t.archive {
		if e.Kind == Summary && restorable[e.From] {
			restorable[e.Version] = true
		}
		if e.Kind != Log {
			continue
		}
		within := t.uploads[t.index(e.From):t.index(e.Version)]
		if i := slices.IndexFunc(within, func(u Upload) bool { return restorable[u.Version] }); i >= 0 {
			restorable[e.Version] = true
			all = append(all, Period{within[i].Time, e.Ended})
		}
	}
	for _, u := range t.uploads {
		if restorable[u.Version] {
			all = append(all, t.PeriodOf(u.Version))
		}
	}

	slices.SortFunc(all, func(p, q Period) int { return p.From.Compare(q.From) })
	for _, p := range all {
		last := len(periods) - 1
		switch {
		case !p.Includes(p.From):
		case last < 0 || !(periods[last].Includes(p.From) || periods[last].Until.Equal(p.From)):
			periods = append(periods, p)
		case p.Includes(periods[last].Until) || p.Until.IsZero():
			periods[last].Until = p.Until
		}
	}
	return periods
}
