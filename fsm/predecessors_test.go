package fsm_test

import (
	"strconv"
	"testing"

	"github.com/leasenode/leasenode/fsm"
)

// A restored cluster remembers the IDs of the clusters that it descends from, in a list separated by spaces. The list
// keeps only the newest 16. A restore must reject a longer or malformed list, and preserve a valid one.
func TestPredecessorsAreBounded(t *testing.T) {
	var p fsm.Predecessors
	for i := range 20 {
		p = p.With(strconv.Itoa(i))
	}
	if p != "19 18 17 16 15 14 13 12 11 10 9 8 7 6 5 4" {
		t.Errorf("predecessors = %q, want the newest 16", p)
	}

	for list, valid := range map[fsm.Predecessors]bool{
		p:        true,
		"":       true,
		p + " 3": false, // 17 IDs
		"a  b":   false, // an empty ID
		"a/b":    false, // an invalid character
	} {
		begin := &fsm.RestoreBegin{BaseEpoch: 1, Settings: fsm.DefaultSettings(), Predecessors: list}
		step, err := fsm.DecodeRestoreStep(fsm.EncodeRestoreStep(fsm.RestoreStep{ID: "r", Begin: begin}))
		if (err == nil) != valid || (valid && step.Begin.Predecessors != list) {
			t.Errorf("DecodeRestoreStep(predecessors %q) = %+v, %v; want valid = %t", list, step.Begin, err, valid)
		}
	}
}
