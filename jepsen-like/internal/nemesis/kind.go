package nemesis

import (
	"fmt"
	"slices"
	"strings"
)

// This file is the catalog of faults. [Kinds] describes each one, and [Parse] reads the names by which a user
// selects them.

// Kind is a kind of fault.
type Kind string

// Group is a family of related faults.
type Group string

// The groups.
const (
	Partition Group = "partition" // blocked peer links
	Network   Group = "network"   // degraded peer links
	Client    Group = "client"    // blocked or degraded client links
	Process   Group = "process"   // crashes and restarts
	Pause     Group = "pause"     // paused nodes or holders
	Clock     Group = "clock"     // clock drift and jumps
	Disk      Group = "disk"      // disk errors and delays
	Members   Group = "members"   // membership changes
	Slow      Group = "slow"      // delays that the cluster must tolerate without an outage
	Owner     Group = "owner"     // faults of a key's owner, its service or its store; see [Schedule.Takeovers]
)

// The kinds of fault. A leader fault targets the node that leads when it starts.
const (
	Isolate       Kind = "isolate"
	IsolateLeader Kind = "isolate-leader"
	Split         Kind = "split"
	Bridge        Kind = "bridge"
	Partial       Kind = "partial"
	LoseIncoming  Kind = "lose-incoming"
	LoseOutgoing  Kind = "lose-outgoing"
	Ring          Kind = "ring"
	Flapping      Kind = "flapping"

	Latency   Kind = "latency"
	Jitter    Kind = "jitter"
	Bandwidth Kind = "bandwidth"
	Resets    Kind = "resets"
	HalfOpen  Kind = "half-open"
	MTU       Kind = "mtu"

	ClientCut     Kind = "client-cut"
	ClientLatency Kind = "client-latency"
	ClientResets  Kind = "client-resets"

	KillNode     Kind = "kill"
	KillLeader   Kind = "kill-leader"
	KillMajority Kind = "kill-majority"
	KillAll      Kind = "kill-all"
	KillSnapshot Kind = "kill-snapshot"
	SlowRestart  Kind = "slow-restart"
	Restarts     Kind = "restarts"
	Transfer     Kind = "transfer"
	PowerLeader  Kind = "power-leader"
	PowerAll     Kind = "power-all"

	PauseNode     Kind = "pause"
	PauseLeader   Kind = "pause-leader"
	PauseMajority Kind = "pause-majority"
	PauseHolder   Kind = "pause-holder"

	ClockFast   Kind = "clock-fast"
	ClockSlow   Kind = "clock-slow"
	ClockJump   Kind = "clock-jump"
	ClockBeyond Kind = "clock-beyond"

	DiskIsFull     Kind = "disk-full"
	DiskFails      Kind = "disk-failing"
	DiskIsReadOnly Kind = "disk-read-only"
	DiskIsSlow     Kind = "disk-slow"
	DiskIsHanging  Kind = "disk-hanging"

	LoseDisk       Kind = "lose-disk"
	RemoveMember   Kind = "remove-member"
	DemoteMember   Kind = "demote-member"
	TransferMember Kind = "transfer-member"

	SlowPeers    Kind = "slow-peers"
	SlowClients  Kind = "slow-clients"
	SlowDisks    Kind = "slow-disks"
	StalledDisks Kind = "stalled-disks"

	PartitionOwner Kind = "partition-owner"
	PauseOwner     Kind = "pause-owner"
	TerminateOwner Kind = "terminate-owner"
	KillOwner      Kind = "kill-owner"

	RollingRestart    Kind = "rolling-restart"
	Scale             Kind = "scale"
	PartitionReplicas Kind = "partition-replicas"
	KillReplicas      Kind = "kill-replicas"

	StoreSlow       Kind = "store-slow"
	StoreFailing    Kind = "store-failing"
	StoreUnmounted  Kind = "store-unmounted"
	StoreLate       Kind = "store-late"
	StoreLatePaused Kind = "store-late-paused"

	LoseCluster Kind = "lose-cluster"
	LosePeer    Kind = "lose-peer"
	LoseStore   Kind = "lose-store"
)

// About describes a fault for the help text.
type About struct {
	Kind  Kind
	Group Group
	// Text is a short description.
	Text string
	// Explicit is set for a fault that must be selected by its own name, because it violates leasenode's
	// assumptions, or needs root or a service with /readyz. Its group and "all" exclude it.
	Explicit bool
}

// Kinds returns all faults, ordered by group. In the texts, a "takeover" is when another owner acquires the key, a
// "phase" is one round of faults and recovery, and the "store" is where the user's service keeps its data.
func Kinds() []About {
	return []About{
		{Kind: Isolate, Group: Partition, Text: "partition a node from all others"},
		{Kind: IsolateLeader, Group: Partition, Text: "partition the leader from all others"},
		{Kind: Split, Group: Partition, Text: "partition a minority from the majority"},
		{Kind: Bridge, Group: Partition, Text: "split the cluster into halves that share one node"},
		{Kind: Partial, Group: Partition, Text: "partition a node (half the time, the leader) from some of the others"},
		{Kind: LoseIncoming, Group: Partition, Text: "block traffic to a node (half the time, the leader)"},
		{Kind: LoseOutgoing, Group: Partition, Text: "block traffic from a node (half the time, the leader)"},
		{Kind: Ring, Group: Partition, Text: "connect each node to only two neighbors (four or more nodes)"},
		{Kind: Flapping, Group: Partition, Text: "partition and reconnect a node repeatedly"},

		{Kind: Latency, Group: Network, Text: "delay the peer traffic of one node or all nodes"},
		{Kind: Jitter, Group: Network, Text: "delay peer traffic randomly"},
		{Kind: Bandwidth, Group: Network, Text: "limit peer bandwidth"},
		{Kind: Resets, Group: Network, Text: "reset peer connections repeatedly"},
		{Kind: HalfOpen, Group: Network, Text: "accept peer connections but forward nothing"},
		{Kind: MTU, Group: Network, Text: "lose the large peer messages of a node (half the time, the leader)"},

		{Kind: ClientCut, Group: Client, Text: "partition clients from one node or all nodes"},
		{Kind: ClientLatency, Group: Client, Text: "delay client traffic"},
		{Kind: ClientResets, Group: Client, Text: "reset client connections repeatedly"},

		{Kind: KillNode, Group: Process, Text: "kill a node (SIGKILL), then restart it"},
		{Kind: KillLeader, Group: Process, Text: "kill the leader"},
		{Kind: KillMajority, Group: Process, Text: "kill a majority of the nodes"},
		{Kind: KillAll, Group: Process, Text: "kill all nodes"},
		{Kind: KillSnapshot, Group: Process, Text: "kill a node while it takes or receives a snapshot"},
		{Kind: SlowRestart, Group: Process, Text: "keep a node down for most of the phase"},
		{Kind: Restarts, Group: Process, Text: "kill and restart a node repeatedly"},
		{Kind: Transfer, Group: Process, Text: "stop the leader gracefully (SIGTERM), which transfers leadership"},
		{Kind: PowerLeader, Group: Process, Text: "cut the leader's power: unsynced data is lost; needs root", Explicit: true},
		{Kind: PowerAll, Group: Process, Text: "cut the power of all nodes; needs root", Explicit: true},

		{Kind: PauseNode, Group: Pause, Text: "pause a node (SIGSTOP), then resume it"},
		{Kind: PauseLeader, Group: Pause, Text: "pause the leader"},
		{Kind: PauseMajority, Group: Pause, Text: "pause a majority of the nodes"},
		{Kind: PauseHolder, Group: Pause, Text: "pause a random holder for up to 4 s"},

		{Kind: ClockFast, Group: Clock, Text: "run clocks 2% to 10% fast"},
		{Kind: ClockSlow, Group: Clock, Text: "run clocks 2% to 15% slow"},
		{Kind: ClockJump, Group: Clock, Text: "step clocks forward by up to 50 ms"},
		{
			Kind:     ClockBeyond,
			Group:    Clock,
			Text:     "run all clocks at triple speed, beyond the supported drift",
			Explicit: true,
		},

		{Kind: DiskIsFull, Group: Disk, Text: "fill a node's disk"},
		{Kind: DiskFails, Group: Disk, Text: "fail a node's next write"},
		{Kind: DiskIsReadOnly, Group: Disk, Text: "make a node's disk read-only"},
		{Kind: DiskIsSlow, Group: Disk, Text: "delay a node's writes"},
		{Kind: DiskIsHanging, Group: Disk, Text: "block a node's writes"},

		{Kind: LoseDisk, Group: Members, Text: "wipe a node's disk and replace the member"},
		{Kind: RemoveMember, Group: Members, Text: "remove a member, then add it back with an empty disk"},
		{Kind: DemoteMember, Group: Members, Text: "demote a voter, then promote it"},
		{Kind: TransferMember, Group: Members, Text: "transfer leadership to a node"},

		{Kind: SlowPeers, Group: Slow, Text: "delay peer round trips by up to 600 ms"},
		{Kind: SlowClients, Group: Slow, Text: "delay client round trips by up to 1.8 s"},
		{Kind: SlowDisks, Group: Slow, Text: "delay log writes by up to 500 ms"},
		{Kind: StalledDisks, Group: Slow, Text: "stall disks for up to 3 s"},

		{Kind: PauseOwner, Group: Owner, Text: "pause a key's owner until a takeover"},
		{Kind: TerminateOwner, Group: Owner, Text: "stop a key's owner (SIGTERM), and restart it after a takeover"},
		{Kind: RollingRestart, Group: Owner, Text: "restart the replicas of a service in turn"},
		{Kind: PartitionOwner, Group: Owner, Text: "partition a key's owner from the cluster until a takeover"},
		{Kind: Scale, Group: Owner, Text: "add two replicas to a service, and remove them"},
		{Kind: KillOwner, Group: Owner, Text: "kill a key's owner, and restart it after a takeover"},
		{Kind: PartitionReplicas, Group: Owner, Text: "cut the connections of a service's other replicas to an owner"},
		{Kind: KillReplicas, Group: Owner, Text: "kill every process of a service, and restart it"},
		{Kind: StoreSlow, Group: Owner, Text: "delay requests to the store, and kill an owner (--store URL)"},
		{Kind: StoreFailing, Group: Owner, Text: "fail requests to the store while keys move (--store)"},
		{
			Kind:  StoreUnmounted,
			Group: Owner,
			Text:  "replace the store with an empty directory, and kill an owner (--store dir)",
		},
		{Kind: StoreLate, Group: Owner, Text: "deliver a partitioned owner's uploads after a takeover (--store URL)"},
		{Kind: StoreLatePaused, Group: Owner, Text: "complete a paused owner's uploads after a takeover (--store)"},
		{Kind: LoseCluster, Group: Owner, Text: "require recovery while a replica lacks the cluster", Explicit: true},
		{Kind: LosePeer, Group: Owner, Text: "require recovery while a replica lacks one peer", Explicit: true},
		{Kind: LoseStore, Group: Owner, Text: "require recovery while a replica lacks the --store", Explicit: true},
	}
}

// CutsPower reports whether a kind needs a [faults.PowerSwitch].
func CutsPower(kind Kind) bool { return kind == PowerLeader || kind == PowerAll }

// GroupOf returns the group of a kind, or "" if there is no such kind.
func GroupOf(kind Kind) Group {
	for _, about := range Kinds() {
		if about.Kind == kind {
			return about.Group
		}
	}
	return ""
}

// Parse expands group names, fault names, "all" and "none" to distinct faults in the order of
// [Kinds].
func Parse(words []string) ([]Kind, error) {
	var kinds []Kind
	for _, word := range words {
		known := word == "none"
		for _, about := range Kinds() {
			named := string(about.Kind) == word
			included := !about.Explicit && (word == "all" || string(about.Group) == word)
			if named || included {
				kinds = append(kinds, about.Kind)
				known = true
			}
		}
		if !known {
			return nil, fmt.Errorf("unknown fault %q: want a group (%s), a fault (%s), all or none",
				word, groupNames(), kindNames())
		}
	}

	if slices.Contains(words, "none") && len(kinds) > 0 {
		return nil, fmt.Errorf("none cannot be combined with other faults: %s", strings.Join(words, ","))
	}
	return inOrder(kinds), nil
}

// Without returns kinds without the faults in the given groups.
func Without(kinds []Kind, groups ...Group) []Kind {
	return slices.DeleteFunc(slices.Clone(kinds), func(k Kind) bool { return slices.Contains(groups, GroupOf(k)) })
}

// inGroup returns those of kinds that are in group.
func inGroup(kinds []Kind, group Group) []Kind {
	var found []Kind
	for _, kind := range kinds {
		if GroupOf(kind) == group {
			found = append(found, kind)
		}
	}
	return found
}

// inOrder returns kinds without duplicates, in the order of [Kinds].
func inOrder(kinds []Kind) []Kind {
	var ordered []Kind
	for _, about := range Kinds() {
		if slices.Contains(kinds, about.Kind) {
			ordered = append(ordered, about.Kind)
		}
	}
	return ordered
}

func groupNames() string {
	var names []string
	for _, group := range []Group{Partition, Network, Client, Process, Pause, Clock, Disk, Members, Slow, Owner} {
		names = append(names, string(group))
	}
	return strings.Join(names, ", ")
}

func kindNames() string {
	var names []string
	for _, about := range Kinds() {
		names = append(names, string(about.Kind))
	}
	return strings.Join(names, ", ")
}
