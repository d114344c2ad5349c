package leasetest_test

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/lease"
)

type updates = iter.Seq2[lease.WatchUpdate, error]

// alteredWatch rewrites a watcher's requests, updates and errors. Each hook is optional.
type alteredWatch struct {
	lease.Watcher
	onRequest func(*lease.WatchRequest)
	onUpdate  func(lease.WatchRequest, *lease.WatchUpdate)
	onError   func(error) error // returning nil ends the watch silently
}

func (w alteredWatch) Watch(ctx context.Context, req lease.WatchRequest) updates {
	if w.onRequest != nil {
		w.onRequest(&req)
	}
	return func(yield func(lease.WatchUpdate, error) bool) {
		for u, err := range w.Watcher.Watch(ctx, req) {
			if err != nil && w.onError != nil {
				if err = w.onError(err); err == nil {
					return
				}
			}
			if w.onUpdate != nil && err == nil {
				u.Events = slices.Clone(u.Events)
				w.onUpdate(req, &u)
			}
			if !yield(u, err) {
				return
			}
		}
	}
}

func alterRequest(onRequest func(*lease.WatchRequest)) func(lease.Watcher) lease.Watcher {
	return func(w lease.Watcher) lease.Watcher { return alteredWatch{Watcher: w, onRequest: onRequest} }
}

func alterUpdates(onUpdate func(lease.WatchRequest, *lease.WatchUpdate)) func(lease.Watcher) lease.Watcher {
	return func(w lease.Watcher) lease.Watcher { return alteredWatch{Watcher: w, onUpdate: onUpdate} }
}

func alterError(onError func(error) error) func(lease.Watcher) lease.Watcher {
	return func(w lease.Watcher) lease.Watcher { return alteredWatch{Watcher: w, onError: onError} }
}

// watchFunc adapts a function to [lease.Watcher].
type watchFunc func(context.Context, lease.WatchRequest) updates

func (f watchFunc) Watch(ctx context.Context, req lease.WatchRequest) updates { return f(ctx, req) }

// repeatsEvents prepends the previous update's events to each update.
func repeatsEvents(w lease.Watcher) lease.Watcher {
	return watchFunc(func(ctx context.Context, req lease.WatchRequest) updates {
		var last []lease.Event
		return alterUpdates(func(_ lease.WatchRequest, u *lease.WatchUpdate) {
			events := u.Events
			u.Events = append(slices.Clone(last), events...)
			last = events
		})(w).Watch(ctx, req)
	})
}

// expiresLast moves expiries after the other events of their entry.
func expiresLast(_ lease.WatchRequest, u *lease.WatchUpdate) {
	slices.SortStableFunc(u.Events, func(a, b lease.Event) int {
		return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(a.Kind/lease.Expired, b.Kind/lease.Expired))
	})
}

func expiresInOrderOfKeys(_ lease.WatchRequest, u *lease.WatchUpdate) {
	slices.SortStableFunc(u.Events, func(a, b lease.Event) int {
		if a.Kind != lease.Expired || b.Kind != lease.Expired {
			return cmp.Compare(a.Index, b.Index)
		}
		return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(a.Record.Key, b.Record.Key))
	})
}

// treatsPrefixAsPath makes the prefix "a" match only "a" and keys under "a/".
func treatsPrefixAsPath(req lease.WatchRequest, u *lease.WatchUpdate) {
	u.Events = slices.DeleteFunc(u.Events, func(e lease.Event) bool {
		rest := strings.TrimPrefix(e.Record.Key, strings.TrimSuffix(req.Prefix, "/"))
		return req.Prefix != "" && rest != "" && !strings.HasPrefix(rest, "/")
	})
}

func treatsKeyAsPrefix(req *lease.WatchRequest) {
	if req.Validate() == nil && req.Key != "" {
		req.Key, req.Prefix = "", req.Key
	}
}

func resumesEarly(req *lease.WatchRequest) {
	if req.After.Index > 1 {
		req.After.Index--
	}
}

func resumesLate(req lease.WatchRequest, u *lease.WatchUpdate) {
	u.Events = slices.DeleteFunc(u.Events, func(e lease.Event) bool {
		return req.After != (lease.Position{}) && e.Index == req.After.Index+1
	})
}

func positionsEarly(_ lease.WatchRequest, u *lease.WatchUpdate) {
	if u.Position.Index > 1 {
		u.Position.Index--
	}
}

func positionsLate(_ lease.WatchRequest, u *lease.WatchUpdate) {
	if u.Position != (lease.Position{}) {
		u.Position.Index++
	}
}

// splitsEntries sends each event in a separate update with its entry's position, so a client that
// resumes there misses the rest.
func splitsEntries(w lease.Watcher) lease.Watcher {
	return watchFunc(func(ctx context.Context, req lease.WatchRequest) updates {
		return func(yield func(lease.WatchUpdate, error) bool) {
			for u, err := range w.Watch(ctx, req) {
				if err != nil || len(u.Events) == 0 {
					if !yield(u, err) {
						return
					}
					continue
				}
				for _, e := range u.Events {
					if !yield(lease.WatchUpdate{Events: []lease.Event{e}, Position: lease.Position{ClusterID: u.Position.ClusterID, Index: e.Index}, Now: e.At}, nil) {
						return
					}
				}
			}
		}
	})
}

// skipsGaps resumes from the oldest position if the requested one is compacted.
func skipsGaps(w lease.Watcher) lease.Watcher {
	return watchFunc(func(ctx context.Context, req lease.WatchRequest) updates {
		return func(yield func(lease.WatchUpdate, error) bool) {
			for u, err := range w.Watch(ctx, req) {
				if gone, ok := errors.AsType[*lease.CompactedError](err); ok {
					req.After = gone.Oldest
					skipsGaps(w).Watch(ctx, req)(yield)
					return
				}
				if !yield(u, err) || err != nil {
					return
				}
			}
		}
	})
}

func listsInsteadOfResuming(req *lease.WatchRequest) {
	if req.Sync {
		req.After = lease.Position{}
	}
}
