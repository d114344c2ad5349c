package node

import (
	"errors"
	"testing"

	"github.com/leasenode/leasenode/api/peerpb"
)

func TestCheckVoter(t *testing.T) {
	// Digests at index 64 by node, "" for one that was not told; n1 checks.
	for _, c := range []struct {
		name    string
		voters  int
		digests []string
		stops   bool
	}{
		{"all agree", 3, []string{"a", "a", "a"}, false},
		{"the other differs from a majority", 3, []string{"a", "a", "b"}, false},
		{"this differs from a majority", 3, []string{"b", "a", "a"}, true},
		{"no majority agrees", 3, []string{"a", "b", "c"}, true},
		{"two of three are known and differ", 3, []string{"a", "b", ""}, true},
		{"only this is known", 3, []string{"a", "", ""}, false},
		{"this has told nothing", 3, []string{"", "a", "b"}, false},
		{"one of five differs, two are unknown", 5, []string{"a", "a", "b", "", ""}, false},
		{"this differs from two of five, two are unknown", 5, []string{"b", "a", "a", "", ""}, true},
		{"two against two of five", 5, []string{"a", "a", "b", "b", ""}, true},
		{"no majority can come", 5, []string{"a", "a", "b", "c", "d"}, true},
		{"a minority is known", 5, []string{"a", "b", "", "", ""}, false},
		{"alone", 1, []string{"a"}, false},
	} {
		var states []*peerpb.StateResponse
		for i, d := range c.digests {
			states = append(states, told(string(rune('1'+i)), d))
		}
		err := checkVoter("1", c.voters, states)
		var diverged *DivergedError
		if errors.As(err, &diverged) != c.stops {
			t.Errorf("%s: %v", c.name, err)
		}
	}
	at := func(id string, digests ...*peerpb.Digest) *peerpb.StateResponse {
		return &peerpb.StateResponse{Id: id, Digests: digests}
	}
	d := func(index uint64, sum string) *peerpb.Digest { return &peerpb.Digest{Index: index, Sum: []byte(sum)} }
	if err := checkVoter("1", 3, []*peerpb.StateResponse{at("1", d(64, "a"), d(70, "x")), at("2", d(64, "a"), d(71, "y")), at("3", d(72, "z"))}); err != nil {
		t.Errorf("digests of different indexes are compared: %v", err)
	}
}

// A learner stops if it differs from a majority of the voters, and has no say in what is right.
func TestCheckLearner(t *testing.T) {
	for _, c := range []struct {
		name    string
		own     string
		voters  []string
		stopped bool
	}{
		{"all agree", "a", []string{"a", "a", "a"}, false},
		{"it differs from a majority", "b", []string{"a", "a", ""}, true},
		{"it differs from a minority", "b", []string{"a", "", ""}, false},
		{"the voters differ among themselves", "a", []string{"a", "b", "c"}, false},
		{"it has told nothing", "", []string{"a", "a", "a"}, false},
	} {
		states := []*peerpb.StateResponse{told("learner", c.own)}
		for i, digest := range c.voters {
			states = append(states, told(string(rune('1'+i)), digest))
		}
		if _, stopped := errors.AsType[*DivergedError](checkLearner("learner", len(c.voters), states)); stopped != c.stopped {
			t.Errorf("%s: stopped: %v", c.name, stopped)
		}
	}
}

// told is the state of a node that has told a digest at index 64, unless it is empty.
func told(id, digest string) *peerpb.StateResponse {
	state := &peerpb.StateResponse{Id: id}
	if digest != "" {
		state.Digests = []*peerpb.Digest{{Index: 64, Sum: []byte(digest)}}
	}
	return state
}
