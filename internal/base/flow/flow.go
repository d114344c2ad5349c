// Package flow identifies the clients among which a node shares its capacity, like flows in
// Kubernetes API Priority and Fairness. A flow is an authenticated identity or, without one, a
// source address. The node's own work has the empty name.
package flow

import (
	"context"
	"strings"
	"time"
)

// AddressPrefix marks a flow name as a source address.
const AddressPrefix = "@"

type key struct{}

// With returns a context for work on behalf of the named flow.
func With(ctx context.Context, name string) context.Context {
	return context.WithValue(ctx, key{}, name)
}

// Of returns the name of the flow of ctx.
func Of(ctx context.Context) string {
	name, _ := ctx.Value(key{}).(string)
	return name
}

// IsIdentity reports whether the named flow is an authenticated identity.
func IsIdentity(name string) bool { return name != "" && !strings.HasPrefix(name, AddressPrefix) }

type parkKey struct{}

// OnPark returns a context for which [Park] calls release. The limiter of a flow's concurrent requests passes a
// function that stops counting the request. release must be idempotent and not block.
func OnPark(ctx context.Context, release func()) context.Context {
	return context.WithValue(ctx, parkKey{}, release)
}

// Park reports that the request is now only waiting, as an acquire does for a held key. It then no longer
// counts against its flow's limit of concurrent requests. Without [OnPark], it does nothing.
func Park(ctx context.Context) {
	if release, ok := ctx.Value(parkKey{}).(func()); ok {
		release()
	}
}

type arrivalKey struct{}

// WithArrival records the current time as the request's arrival, before any queuing.
func WithArrival(ctx context.Context) context.Context {
	return context.WithValue(ctx, arrivalKey{}, time.Now())
}

// Arrival returns the time of [WithArrival], or else the current time.
func Arrival(ctx context.Context) time.Time {
	if at, ok := ctx.Value(arrivalKey{}).(time.Time); ok {
		return at
	}
	return time.Now()
}
