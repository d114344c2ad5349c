package gray

import (
	"fmt"
	"strings"
	"time"
)

// kind is a kind of fault, as named in --faults.
type kind string

const (
	healthy      kind = "healthy"
	clientRTT    kind = "client-rtt"
	peerRTT      kind = "peer-rtt"
	fsyncAll     kind = "fsync-all"
	fsyncLeader  kind = "fsync-leader"
	stallAll     kind = "stall-all"
	leaderOff    kind = "leader-off"
	leaderFrozen kind = "leader-frozen"
	leaderCut    kind = "leader-cut"
	leaderKilled kind = "leader-killed"
	busy         kind = "busy"

	diskDegrades       kind = "disk-degrades"
	followerPauses     kind = "follower-pauses"
	connectionsDropped kind = "connections-dropped"
)

const defaultFaults = "healthy,client-rtt=1s,client-rtt=1.8s,peer-rtt=600ms,fsync-all=200ms,fsync-all=500ms," +
	"leader-off,leader-frozen,leader-cut,leader-killed,fsync-leader=80ms,stall-all=8s," +
	"disk-degrades,follower-pauses,connections-dropped,busy"

// busyPerCore is how many spinning processes the busy fault starts for each CPU.
const busyPerCore = 8

// fault is what a trial does to its cluster; [testbed.inject] implements it. Delay is the added latency or the
// length of a stall, for the kinds that take one.
type fault struct {
	Kind  kind
	Delay time.Duration
}

// spec describes a kind of fault.
type spec struct {
	title    string
	hasDelay bool // it is given as "kind=delay"
	// disk is set if the fault needs control over fsync.
	disk bool
	// failover is set if the leader does not come back.
	failover bool
	// target is what leasenode must achieve under the fault.
	target target
}

// spec returns the description of f, or the zero value if its kind is unknown. The targets are:
//
//	undisturbed(n)      no owner stops, no node exits, and there are at most n elections
//	latencyRecovers(d)  within d, writes take at most twice as long as before the fault
//	ownersReturn(d)     no node exits, and all owners work again within d of the end of the stall
//	failsOver()         no owner stops
//	ownersSurvive(d)    no owner stops, and the gap is shorter than d
func (f fault) spec() spec {
	specs := map[kind]spec{
		healthy:   {title: "healthy", target: undisturbed(0)},
		clientRTT: {title: "client round trip", hasDelay: true, target: undisturbed(1)},
		peerRTT:   {title: "peer round trip", hasDelay: true, target: undisturbed(1)},
		fsyncAll:  {title: "fsync on all nodes", hasDelay: true, disk: true, target: undisturbed(1)},
		fsyncLeader: {
			title:    "fsync on the leader",
			hasDelay: true,
			disk:     true,
			target:   latencyRecovers(10 * time.Second),
		},
		stallAll:     {title: "all disks stall for", hasDelay: true, disk: true, target: ownersReturn(2 * time.Second)},
		leaderOff:    {title: "leader powered off", failover: true, target: failsOver()},
		leaderFrozen: {title: "leader frozen", failover: true, target: failsOver()},
		leaderCut:    {title: "leader partitioned from its peers", failover: true, target: failsOver()},
		leaderKilled: {title: "leader killed with SIGKILL", failover: true, target: failsOver()},
		busy:         {title: fmt.Sprint(busyPerCore, " busy processes per core"), target: undisturbed(0)},

		diskDegrades: {
			title:    "leader's disk stalls for longer and longer, then hangs",
			disk:     true,
			failover: true,
			target:   ownersSurvive(3 * time.Second),
		},
		followerPauses: {
			title:    "follower pauses, then leader frozen",
			failover: true,
			target:   ownersSurvive(3 * time.Second),
		},
		connectionsDropped: {title: "peer connections dropped silently", target: ownersSurvive(3 * time.Second)},
	}
	return specs[f.Kind]
}

// parseFault parses "kind" or "kind=delay".
func parseFault(text string) (fault, error) {
	name, delay, given := strings.Cut(text, "=")
	f := fault{Kind: kind(name)}
	s := f.spec()
	switch {
	case s.title == "":
		return f, fmt.Errorf("unknown fault %q; the defaults are %s", name, defaultFaults)
	case s.hasDelay:
		var err error
		f.Delay, err = time.ParseDuration(delay)
		if err != nil || f.Delay <= 0 {
			return f, fmt.Errorf("%s needs a positive delay, as in %[1]s=200ms", name)
		}
	case given:
		return f, fmt.Errorf("%s takes no delay", name)
	}
	return f, nil
}

func (f fault) String() string {
	if f.Delay > 0 {
		return fmt.Sprint(f.spec().title, " ", f.Delay)
	}
	return f.spec().title
}

// duration is how long the fault is observed by default.
func (f fault) duration(ttl time.Duration) time.Duration {
	switch {
	case f.Kind == busy:
		return 5 * time.Minute
	case f.Kind == stallAll || f.Kind == connectionsDropped || f.spec().failover:
		return ttl
	}
	return max(25*time.Second, ttl*5/2)
}

// interval is the default time between writes, and so the resolution of a gap.
func (f fault) interval() time.Duration {
	if f.Kind == leaderKilled {
		return 2 * time.Millisecond // the gap to detect is only about 60 ms
	}
	return 20 * time.Millisecond
}

// repeat is the default number of trials. Election timeouts are random, so a fault that can cause an election gets
// several.
func (f fault) repeat() int {
	if f.spec().failover || f.Kind == connectionsDropped {
		return 5
	}
	return 1
}
