package peer

import "maps"

// roster is what this node knows about the nodes of --cluster while they wait for "leasenode init". The cluster can be
// created only when all of them have met each other, and agree on which data directory each one has.
//
// A node is "met" after an exchange of handshakes that shows the same --cluster list and settings. An "incarnation" is
// the ID of a data directory. All maps are by node name.
type roster struct {
	incarnations map[string]string        // of this node, and of each node that it has met
	views        map[string]BootstrapView // the latest report of each other node that responds
	mismatches   map[string]string        // how a node's list or settings differ from this node's
	dialErrors   map[string]error         // why the latest dial of a node has failed
}

func newRoster(own *Identity) roster {
	return roster{
		incarnations: map[string]string{own.ID: own.Incarnation},
		views:        map[string]BootstrapView{},
		mismatches:   map[string]string{},
		dialErrors:   map[string]error{},
	}
}

// hasMet reports whether the sender of h is known, with the same data directory.
func (r *roster) hasMet(h Handshake) bool { return r.incarnations[h.ID] == h.Incarnation }

// agrees reports whether node id has met exactly the same data directories as this node.
func (r *roster) agrees(id string) bool { return maps.Equal(r.views[id].Handshaken, r.incarnations) }

// recordMatch records the handshake of a node with the same list and settings.
func (r *roster) recordMatch(h Handshake) {
	delete(r.mismatches, h.ID)
	r.incarnations[h.ID] = h.Incarnation
	r.views[h.ID] = *h.Bootstrap
}

// recordMismatch records a node with another list or other settings. It no longer counts as met.
func (r *roster) recordMismatch(id, difference string) {
	delete(r.incarnations, id)
	delete(r.views, id)
	r.mismatches[id] = difference
}

// recordDial records the result of dialing node id. After an error, the node does not count as agreeing until it
// responds again.
func (r *roster) recordDial(id string, err error) {
	if err == nil {
		delete(r.dialErrors, id)
		return
	}
	r.dialErrors[id] = err
	delete(r.views, id)
}
