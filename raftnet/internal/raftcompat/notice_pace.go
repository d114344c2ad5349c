package raftcompat

import "time"

const (
	// noticeLinger is how long a busy leader waits for another entry, which would make a notice unnecessary.
	noticeLinger = 3 * time.Millisecond
	// A leader is busy once busyEntries have each followed the previous commit within noticeLinger.
	busyEntries = 4
)

// entryPace tells whether the next entry is about to follow a commit. Without it, a client that sends one request after
// another would cause two messages for each. It reads no clock.
type entryPace struct {
	idleSince time.Time // when the whole log was applied, or zero if it is not
	// prompt counts the entries that came in time. A late one only halves it, so a single hiccup changes nothing.
	prompt int
}

func (p *entryPace) caughtUp(now time.Time) { p.idleSince = now }

func (p *entryPace) appended(now time.Time) {
	if p.idleSince.IsZero() || now.Sub(p.idleSince) < noticeLinger {
		p.prompt = min(p.prompt+1, 2*busyEntries)
	} else {
		p.prompt /= 2
	}
	p.idleSince = time.Time{}
}

// noticeDelay returns how long a notice waits for an entry to replace it.
func (p *entryPace) noticeDelay() time.Duration {
	if p.prompt >= busyEntries {
		return noticeLinger
	}
	return 0
}
