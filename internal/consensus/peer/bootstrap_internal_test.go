package peer

import (
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
)

// Before "leasenode init" creates a cluster, its nodes exchange handshakes, and must agree on the list of nodes and on
// the settings. An "incarnation" identifies a node's data directory, so a node whose disk was wiped has a new one. The
// init request arrives as an Approval of a cluster ID, and decideLocked creates the cluster if everything matches.

// n2 agrees with n1 at first, and then restarts with other settings or another list. Its first handshake must no
// longer count.
func TestBootstrapDiscardsHandshakeAfterSettingsChange(t *testing.T) {
	settings := fsm.DefaultSettings()
	list := map[string]string{"n1": "a:1", "n2": "a:2", "n3": "a:3"}
	incarnations := map[string]string{"n1": "i1", "n2": "i2", "n3": "i3"}
	// decided reports whether n1 creates the cluster, if n2 sends a matching handshake and then a modified one.
	decided := func(modify func(h *Handshake)) bool {
		b := newBootstrapper(&Identity{ID: "n1", Incarnation: "i1"}, BootstrapConfig{
			List:     list,
			Settings: settings,
		}, hclog.NewNullLogger())
		handshake := func(id string) Handshake {
			return Handshake{
				ID:          id,
				Incarnation: incarnations[id],
				Bootstrap:   &BootstrapView{List: b.sortedList(), Handshaken: incarnations, Settings: settings},
			}
		}
		b.receive(handshake("n2"))
		restarted := handshake("n2")
		modify(&restarted)
		b.receive(restarted)
		b.receive(handshake("n3"))
		b.decideLocked(Approval{ClusterID: b.newTable().ClusterID()})
		if err := b.outcome().err; err != nil {
			t.Error(err)
		}
		return b.outcome().members.Exists()
	}
	if !decided(func(*Handshake) {}) {
		t.Error("nodes that agree do not bootstrap a cluster")
	}

	if decided(func(h *Handshake) { h.Bootstrap.Settings.MaxKeys = 5 }) {
		t.Error("a cluster is bootstrapped with a node that has other settings")
	}
	if decided(func(h *Handshake) { h.Bootstrap.Handshaken = map[string]string{"n1": "i1", "n2": "i2", "n3": "old"} }) {
		t.Error("a cluster is bootstrapped with a node that has met another incarnation")
	}
	if decided(func(h *Handshake) { h.Bootstrap.List = h.Bootstrap.List[:2] }) {
		t.Error("a cluster is bootstrapped with a node that has another list")
	}
}

// The cluster ID depends on the incarnations. So an approval for the original data directory must not create a cluster
// on a wiped one.
func TestBootstrapRequiresApprovalOfSameIncarnations(t *testing.T) {
	open := func(incarnation string) *bootstrapper {
		return newBootstrapper(
			&Identity{ID: "n1", Incarnation: incarnation},
			BootstrapConfig{List: map[string]string{"n1": "a:1"}},
			hclog.NewNullLogger(),
		)
	}
	approval := Approval{ClusterID: open("original").newTable().ClusterID()}
	for incarnation, want := range map[string]bool{"original": true, "wiped": false} {
		b := open(incarnation)
		b.decideLocked(approval)
		if members := b.outcome().members; members.Exists() != want {
			t.Errorf("%s directory: membership = %+v, want exists = %t", incarnation, members, want)
		}
	}
}

// n1 has an empty directory, and hears from n2 that a cluster exists. It may take its place there only if the cluster
// was created with this very directory. Otherwise it must end its bootstrap, so as not to create a second cluster.
func TestBootstrapAdoptsOnlyClusterOfItsOwnDirectory(t *testing.T) {
	n1 := Member{ID: "n1", Incarnation: "i1"}
	old := Member{ID: "n1", Incarnation: "old"}
	n2 := Member{ID: "n2", Incarnation: "i2"}
	view := &BootstrapView{}
	for name, c := range map[string]struct {
		initial, current Table
		view             *BootstrapView
		adopts           bool
	}{
		"initial member":     {Table{n1, n2}, Table{n1, n2}, view, true},
		"replacement":        {Table{old, n2}, Table{n1, n2}, view, false},
		"removed":            {Table{old, n2}, Table{n2}, nil, false},
		"never a member":     {Table{n2}, Table{n2}, view, false},
		"n2 was added later": {Table{n1}, Table{n1, n2}, view, false},
	} {
		list := map[string]string{"n1": "a:1", "n2": "a:2"}
		b := newBootstrapper(&Identity{ID: "n1", Incarnation: "i1"}, BootstrapConfig{List: list}, hclog.NewNullLogger())
		m := InitialMembership(c.initial)
		m.Members = c.current
		h := Handshake{ID: "n2", Incarnation: "i2", Cluster: "other", Membership: &m, Bootstrap: c.view}
		b.receive(h)
		require.False(t, b.outcome().ended(), "%s: the membership is not that of the sender's cluster", name)

		h.Cluster = m.ClusterID()
		b.receive(h)
		result := b.outcome()
		require.True(t, result.ended(), name)
		require.Equal(t, c.adopts, result.members.Exists(), name)

		other := InitialMembership(Table{n1, n2, {ID: "n3"}})
		b.receive(Handshake{ID: "n2", Incarnation: "i2", Cluster: other.ClusterID(), Membership: &other, Bootstrap: view})
		require.Equal(t, result, b.outcome(), "%s: the result is final", name)
	}
}
