package health

import (
	"cmp"
	"reflect"
	"slices"
	"strings"
)

// maxNames limits each list of a [Report], so that its JSON has less than 1 KiB.
const maxNames = 24

// Report is what a replica tells its peers, both through the cluster and in response to their probes.
type Report struct {
	// Serial increases with each change.
	Serial uint64 `json:"serial"`
	// Health is the replica's [Verdict], as text.
	Health  string `json:"health"`
	Serving bool   `json:"serving,omitempty"`
	// Probation has the faults for which the replica is on probation.
	Probation Faults `json:"probation,omitempty"`
	// Faults are those of this moment, however brief, except for Forwarding.
	Faults Faults `json:"faults,omitempty"`
	// Doubtful names the dependencies that are not known to work well.
	Doubtful Faults `json:"doubtful,omitempty"`
	// Followed names those of them whose fault seems to have come with the tenants of a peer.
	Followed Faults `json:"followed,omitempty"`
	// Unreachable names the peers whose probes fail.
	Unreachable []string `json:"unreachable,omitempty"`
	// UnreachableFor names the peers that report this replica as unreachable. It shows them that it has not died.
	UnreachableFor []string `json:"unreachable_for,omitempty"`
}

// Peer is a replica, with its latest report.
type Peer struct {
	Name string
	Report
	// Reachable is false if its latest probe has failed, or is overdue.
	Reachable bool
}

// failures returns the faults that moving tenants can cure.
func (p Peer) failures() Faults { return p.Faults &^ Silence }

// cannotReach reports whether the link from p to other is broken, and other is alive.
func (p Peer) cannotReach(other Peer) bool {
	return slices.Contains(p.Unreachable, other.Name) && slices.Contains(other.UnreachableFor, p.Name)
}

// view is a replica among its peers.
type view struct {
	self Peer
	// peers are those that serve, and are known to be alive. The report of a dead one stays until its lease expires.
	peers []Peer
	// isolated means that the replica reaches neither the cluster nor any of the peers that it has had.
	isolated bool
	// The results of judgeLinks.
	cutOff, allCutOff bool
}

func newView(in Input, probation Faults) view {
	v := view{self: Peer{Name: in.Name}}
	v.self.Report = Report{Serving: in.Serving && !in.Stopping, Faults: in.Faults, Probation: probation}
	hasCluster := !in.Faults.Has(Cluster)
	for _, p := range in.Peers {
		if !p.Serving {
			continue
		}
		if !p.Reachable {
			v.self.Unreachable = append(v.self.Unreachable, p.Name)
		}
		if slices.Contains(p.Unreachable, in.Name) && !in.Backlogged {
			v.self.UnreachableFor = append(v.self.UnreachableFor, p.Name)
		}
		if p.Reachable || (hasCluster && v.self.cannotReach(p)) {
			v.peers = append(v.peers, p)
		}
	}
	v.self.Unreachable = firstNames(v.self.Unreachable)
	v.self.UnreachableFor = firstNames(v.self.UnreachableFor)
	v.isolated = !hasCluster && len(v.peers) == 0 && len(v.self.Unreachable) > 0
	v.judgeLinks()
	return v
}

func firstNames(names []string) []string {
	slices.Sort(names)
	return names[:min(len(names), maxNames)]
}

// judgeLinks decides whether this replica must step aside, so that the rest can all forward to each other. Peers that
// step aside for a worse fault do not count. The only link between two replicas is one fault, and not a shared one.
func (v *view) judgeLinks() {
	if len(v.self.Unreachable)+len(v.self.UnreachableFor) == 0 {
		return
	}
	all := append([]Peer{v.self}, v.peers...)
	all = slices.DeleteFunc(all, func(p Peer) bool { return p.failures() > v.self.failures() })
	reachesAny := func(p Peer) bool {
		reaches := func(to Peer) bool { return to.Name != p.Name && !slices.Contains(p.Unreachable, to.Name) }
		return len(p.Unreachable) < maxNames && slices.ContainsFunc(all, reaches)
	}
	v.allCutOff = len(all) > 2 && !slices.ContainsFunc(all, reachesAny)
	stays := slices.ContainsFunc(connected(all), func(p Peer) bool { return p.Name == v.self.Name })
	v.cutOff = !v.allCutOff && !stays
}

// connected chooses replicas that can all reach each other. Each replica makes the same choice from the same reports.
//
// It prefers those with few broken links, and then those that still have their tenants. If only A cannot reach B, it
// keeps A: once B has no tenants, all requests succeed even without a load balancer.
func connected(all []Peer) (chosen []Peer) {
	rank := map[string][]int{}
	for _, p := range all {
		var inbound, outbound, probation int
		for _, other := range all {
			if other.cannotReach(p) {
				inbound++
			}
			if p.cannotReach(other) {
				outbound++
			}
		}
		if p.Probation != 0 {
			probation = 1
		}
		rank[p.Name] = []int{int(p.failures()), inbound + outbound, probation, inbound}
	}
	slices.SortFunc(all, func(a, b Peer) int {
		return cmp.Or(slices.Compare(rank[a.Name], rank[b.Name]), cmp.Compare(a.Name, b.Name))
	})
	for _, p := range all {
		if !slices.ContainsFunc(chosen, func(other Peer) bool { return p.cannotReach(other) || other.cannotReach(p) }) {
			chosen = append(chosen, p)
		}
	}
	return chosen
}

func (v view) faults() Faults {
	if v.cutOff || v.allCutOff || v.isolated {
		return v.self.Faults | Forwarding
	}
	return v.self.Faults
}

// doubt returns p with those faults of this replica that it may share.
func (v view) doubt(p Peer) Peer {
	p.Faults |= p.Doubtful & v.self.Faults
	return p
}

// isWorseOff reports whether requests would fare better on a peer. A peer that may be cut off is no better than a
// silent application, or both could step aside.
func (v view) isWorseOff() bool {
	isBetter := func(p Peer) bool {
		p = v.doubt(p)
		return p.failures() < v.self.failures() || (p.Faults < v.self.Faults && p.hasAllLinks())
	}
	return v.isolated || v.cutOff || slices.ContainsFunc(v.peers, isBetter)
}

func (p Peer) hasAllLinks() bool { return p.Reachable && len(p.Unreachable)+len(p.UnreachableFor) == 0 }

// isReplaceable reports whether tenants fail here, and would work on a peer. Without the cluster, they cannot be handed
// over, and their leases expire instead.
func (v view) isReplaceable() bool {
	fails := v.cutOff || v.self.failures() != 0
	works := func(p Peer) bool { return v.doubt(p).failures() == 0 }
	return fails && !v.self.Faults.Has(Cluster) && slices.ContainsFunc(v.peers, works)
}

// isInMinority reports whether most replicas are ready and have no fault. One of two counts as a minority, or such a
// service could never heal.
func (v view) isInMinority() bool {
	affected := 1
	for _, p := range v.peers {
		if v.doubt(p).Faults != 0 || strings.HasPrefix(p.Health, string(Unhealthy)) {
			affected++
		}
	}
	return affected == 1 || 2*affected < 1+len(v.peers)
}

// leftPeers returns the faults that may have left a peer together with its tenants.
func (v view) leftPeers() (left Faults) {
	for _, p := range v.peers {
		left |= (p.Probation | p.Followed) &^ p.Faults
	}
	return left
}

// hasHealthyPeer reports whether the service can do without a replica that is on probation.
func (v view) hasHealthyPeer() bool {
	return slices.ContainsFunc(v.peers, func(p Peer) bool { return p.Health == string(Healthy) && p.Probation == 0 })
}

func (v view) report(last Report, d Decision) Report {
	r := v.self.Report
	r.Health = d.String()
	r.Probation = d.probation.active()
	if r.Faults.Has(Silence) {
		r.Doubtful |= Application
	}
	r.Serial = last.Serial
	if !reflect.DeepEqual(r, last) {
		r.Serial++
	}
	return r
}
