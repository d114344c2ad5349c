package main

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// After a restore, a cluster grants nothing until the leases of the old cluster have expired. Here that "hold-off" is
// two hours. After one hour, status must show the time that is left, and the operator ends the hold-off early.
//
// startDev starts a real cluster, d.client runs a command against it, and d.advance moves its clock.
func TestHoldOffIsShownAndEnded(t *testing.T) {
	t.Parallel()
	d := startDev(t, 1, "--test-clock")
	file := filepath.Join(t.TempDir(), "backup")
	assert.Equal(t, exitOK, d.client(t, "backup", "save", file).code, "save")
	assert.Equal(t, exitUsage, d.client(t, "backup", "restore", file, "--hold-off", "0").code, "skip without confirmation")
	assert.Equal(t, exitOK, d.client(t, "backup", "restore", file, "--hold-off", "2h").code, "restore")
	d.advance(t, "1h")
	assert.Equal(t, exitUsage, d.client(t, "backup", "end-hold-off").code, "end without confirmation")

	var during, after statusJSON
	d.runJSON(t, &during, "status")
	assert.True(t, during.Restoring, "restoring")
	assert.Equal(t, time.Hour.Milliseconds(), during.HoldOffMS, "time left")
	text := launch(t, "status", "--endpoints", d.endpoints()).finish(t).stdout
	if !strings.Contains(text, "no leases are granted for another 1h") {
		t.Errorf("status does not show the hold-off:\n%s", text)
	}

	assert.Equal(t, exitOK, d.client(t, "backup", "end-hold-off", "--no-holders-left").code, "end")
	d.runJSON(t, &after, "status")
	assert.False(t, after.Restoring, "restoring after the end")
	assert.Equal(t, exitOK, d.client(t, "acquire", "k", "--owner", "a").code, "acquire")
}
