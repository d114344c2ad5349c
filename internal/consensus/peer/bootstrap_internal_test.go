package peer

import (
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/fsm"
)

// The handshake of a node no longer counts after it has restarted with other settings.
func TestBootstrapDiscardsHandshakeAfterSettingsChange(t *testing.T) {
	settings := fsm.DefaultSettings()
	list := map[string]string{"n1": "a:1", "n2": "a:2", "n3": "a:3"}
	incarnations := map[string]string{"n1": "i1", "n2": "i2", "n3": "i3"}
	// decided reports whether n1 creates the cluster, if n2 sends a matching handshake and then a modified one.
	decided := func(modify func(h *Handshake)) bool {
		f := newBootstrapper(&Identity{ID: "n1", Incarnation: "i1"}, BootstrapConfig{
			List:     list,
			Settings: settings,
		}, hclog.NewNullLogger())
		handshake := func(id string) Handshake {
			return Handshake{
				ID:          id,
				Incarnation: incarnations[id],
				Bootstrap:   &BootstrapView{List: f.sortedList(), Handshaken: incarnations, Settings: settings},
			}
		}
		f.receive(handshake("n2"))
		restarted := handshake("n2")
		modify(&restarted)
		f.receive(restarted)
		f.receive(handshake("n3"))
		f.decideLocked(Approval{ClusterID: f.newTable().ClusterID()})
		if err := f.outcome().err; err != nil {
			t.Error(err)
		}
		return f.outcome().members.Exists()
	}
	if !decided(func(*Handshake) {}) {
		t.Error("nodes that agree do not bootstrap a cluster")
	}

	if decided(func(h *Handshake) { h.Bootstrap.Settings.MaxKeys = 5 }) {
		t.Error("a cluster is bootstrapped with a node that has other settings")
	}
	if decided(func(h *Handshake) { h.Bootstrap.List = h.Bootstrap.List[:2] }) {
		t.Error("a cluster is bootstrapped with a node that has another list")
	}
}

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
		f := open(incarnation)
		f.decideLocked(approval)
		if members := f.outcome().members; members.Exists() != want {
			t.Errorf("%s directory: membership = %+v, want exists = %t", incarnation, members, want)
		}
	}
}
