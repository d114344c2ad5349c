package cluster

import (
	"testing"
)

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
