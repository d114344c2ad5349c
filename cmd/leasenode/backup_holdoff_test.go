package main

import (
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestHoldOffIsShownAndEnded(t *testing.T) {
	t.Parallel()
	d, file := startStopped(t, 1), filepath.Join(t.TempDir(), "backup")
	check(t, "save", d.client(t, "backup", "save", file).code, exitOK)
	check(t, "skip without confirmation", d.client(t, "backup", "restore", file, "--hold-off", "0").code, exitUsage)
	check(t, "restore", d.client(t, "backup", "restore", file, "--hold-off", "2h").code, exitOK)
	d.advance(t, "1h")
	check(t, "end without confirmation", d.client(t, "backup", "end-hold-off").code, exitUsage)

	var during, after statusJSON
	d.must(t, &during, "status")
	check(t, "restoring", during.Restoring, true)
	check(t, "time left", during.HoldOffMS, time.Hour.Milliseconds())
	if text := launch(t, "status", "--endpoints", d.endpoints(), "--timeout", "30s").finish(t).stdout; !strings.Contains(text, "no leases are granted for another 1h") {
		t.Errorf("status does not show the hold-off:\n%s", text)
	}

	check(t, "end", d.client(t, "backup", "end-hold-off", "--no-holders-left").code, exitOK)
	d.must(t, &after, "status")
	check(t, "restoring after the end", after.Restoring, false)
	check(t, "acquire", d.client(t, "acquire", "k", "--owner", "a").code, exitOK)
}
