package main

import (
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
)

func TestRetriesOnAFullDiskDoNotFloodTheLog(t *testing.T) {
	var log strings.Builder
	logger := hclog.New(&hclog.LoggerOptions{Output: &log, Exclude: rateLimitLogs()}).Named("raft")
	for range 100 {
		logger.Error("failed to append to logs")
		logger.Error("something else")
	}
	check(t, "repeated lines", strings.Count(log.String(), "failed to append"), 3)
	check(t, "other lines", strings.Count(log.String(), "something else"), 100)
}
