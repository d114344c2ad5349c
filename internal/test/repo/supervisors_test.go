package repo_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// By default, systemd restarts a unit after 100 ms, and gives up after five starts in 10 s. A short outage then stops a
// service for good, on every host.
func TestSystemdUnitsNeverGiveUp(t *testing.T) {
	units := committedFiles(t, "*.service")
	for path, text := range committedFiles(t, "*.md") {
		for block := range strings.SplitSeq(text, "```") {
			if strings.Contains(block, "\nExecStart=") {
				units[path+": "+regexp.MustCompile(`ExecStart=.*`).FindString(block)] = block
			}
		}
	}
	require.NotEmpty(t, units)
	for name, unit := range units {
		// systemd ignores each of these settings in the other section.
		general, service, _ := strings.Cut(unit, "[Service]")
		assert.Regexp(t, `(?m)^StartLimitIntervalSec=0$`, general, name)
		assert.Regexp(t, `(?m)^Restart=(always|on-failure)$`, service, name)
		assert.Regexp(t, `(?m)^RestartSec=[1-9]`, service, name)
	}
}
