package cluster

import (
	"testing"
)

func TestUpgradeAtNextStartSkipsOldBinary(t *testing.T) {
	for starts := range 4 {
		c := &Cluster{cfg: Config{Binary: "new", OldBinary: "old"}}
		c.members = []*member{{cluster: c}, {cluster: c, index: 1, starts: starts}}
		c.UpgradeAtNextStart(1)
		if got, _ := c.members[1].nextBinary(); got != "new" {
			t.Errorf("after %d starts: nextBinary() = %s, want new", starts, got)
		}
	}
}

func TestNodesAlternateBinaries(t *testing.T) {
	c := &Cluster{cfg: Config{Binary: "new", OldBinary: "old"}}
	for index, binaries := range [][]string{{"old", "old", "old"}, {"old", "new", "old"}} {
		for starts, want := range binaries {
			if got, _ := (&member{cluster: c, index: index, starts: starts}).nextBinary(); got != want {
				t.Errorf("node %d after %d starts: program() = %s, want %s", index, starts, got, want)
			}
		}
	}
}
