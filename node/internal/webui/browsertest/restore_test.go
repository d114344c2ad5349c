package browsertest

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestBannerDuringTheHoldOff(t *testing.T) {
	c := start(t)
	file := filepath.Join(t.TempDir(), "backup")
	backup := func(args ...string) {
		t.Helper()
		args = append([]string{"--endpoints", strings.Join(c.Endpoints(), ","), "backup"}, args...)
		if out, err := exec.CommandContext(t.Context(), c.Binary, args...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	backup("save", file)
	backup("restore", file, "--hold-off", "2h30m")
	p := open(t, c.urls[c.follower()]+"#/cluster", desktop())
	p.awaitText("#restore", "the hold-off after a restore ends in 2 h")
	backup("end-hold-off", "--no-holders-left")
	p.await("the banner disappears", `document.getElementById('restore').textContent === ''`)
}
