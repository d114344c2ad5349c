package tenants

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// outcome is how a request or a WebSocket ended.
type outcome struct {
	tenant int
	kind   kind
	began  time.Time
	took   time.Duration
	err    error
}

func (o outcome) String() string {
	text := fmt.Sprintf("tenant %d, %s, %.2f s", o.tenant, o.kind, o.took.Seconds())
	if o.err != nil {
		text += ": " + o.err.Error()
	}
	return text
}

func (o outcome) ended() time.Time { return o.began.Add(o.took) }
func (o outcome) completed() bool  { return o.err == nil }
func (o outcome) failed() bool     { return o.err != nil }

// cut reports whether o is a cut: a long request or a WebSocket that failed, typically because its tenant moved.
func (o outcome) cut() bool { return o.failed() && o.kind != short }

func (o outcome) truncated() bool { return errors.Is(o.err, errTruncated) }

// atCut reports whether o's tenant had one of the cuts during o, or less than delayAtCutMax before o began. After
// a cut, the proxy can delay the tenant's other requests, so such a request has a more generous latency target.
func (o outcome) atCut(cuts history) bool {
	return slices.ContainsFunc(cuts, func(cut outcome) bool {
		recent := o.began.Sub(cut.ended()) < delayAtCutMax
		return cut.tenant == o.tenant && recent && cut.ended().Before(o.ended())
	})
}

// history is the outcomes of a load's requests.
type history []outcome

func (h history) where(matches func(outcome) bool) history {
	var selected history
	for _, o := range h {
		if matches(o) {
			selected = append(selected, o)
		}
	}
	return selected
}

func (h history) of(k kind) history {
	return h.where(func(o outcome) bool { return o.kind == k })
}

func (h history) count(matches func(outcome) bool) float64 {
	return float64(len(h.where(matches)))
}

func (h history) longestSeconds() float64 {
	var longest time.Duration
	for _, o := range h {
		longest = max(longest, o.took)
	}
	return longest.Seconds()
}
