package main

import (
	"strings"
	"testing"
)

// None of these may create a cluster that starts at epoch 1.
func TestInitChecksRestoreFlagsFirst(t *testing.T) {
	for flags, want := range map[string]string{
		"--restore=":                      "--restore is empty",
		"--restore missing.backup":        "missing.backup",
		"--restore-empty":                 "--hold-off is required",
		"--hold-off 1m":                   "require --restore",
		"--restore-empty --hold-off 0s":   "must be positive",
		"--restore-empty --epoch-floor 5": "epoch-floor",
	} {
		got := invocation{cluster: fakeCluster{}}.run(strings.Fields("init " + flags)...)
		if got.code == exitOK || !strings.Contains(got.stderr, want) {
			t.Errorf("init %s = %+v, want a failure with %q", flags, got, want)
		}
	}
}
