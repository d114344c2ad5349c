package main

import (
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/assert"
)

func TestRetriesOnAFullDiskDoNotFloodTheLog(t *testing.T) {
	var log strings.Builder
	logger := hclog.New(&hclog.LoggerOptions{Output: &log, Exclude: rateLimitLogs()}).Named("raft")
	for range 100 {
		logger.Error("failed to append to logs")
		logger.Error("something else")
	}
	assert.Equal(t, 3, strings.Count(log.String(), "failed to append"), "repeated lines")
	assert.Equal(t, 100, strings.Count(log.String(), "something else"), "other lines")
}
