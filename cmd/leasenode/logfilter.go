package main

import (
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/time/rate"
)

// rateLimitLogs returns a filter for the messages that raft logs on every retry while a follower's
// disk is full, and the proxy for every request. It allows a burst of three, then one per minute.
func rateLimitLogs() func(hclog.Level, string, ...any) bool {
	messages := []string{
		// Raft, on the follower.
		"failed to append to logs",
		"clearing log suffix",
		"failed to clear log suffix",
		// Raft, on the leader.
		"appendEntries rejected, sending older logs",
		// The proxy.
		"cannot serve the request",
		"rejected a request; the response says why",
		"disconnected a client that has exceeded --client-timeout",
	}
	limits := map[string]*rate.Limiter{}
	for _, message := range messages {
		limits[message] = rate.NewLimiter(rate.Every(time.Minute), 3)
	}
	return func(_ hclog.Level, message string, _ ...any) (exclude bool) {
		limit := limits[message]
		return limit != nil && !limit.Allow()
	}
}
