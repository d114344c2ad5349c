package sim

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// feature is a part of the workload that a seed may enable. Its value is only a label, which [Describe] prints.
type feature string

const (
	featureAdminister feature = "evict"        // an administrator revokes leases
	featureBackups    feature = "backups"      // backups are downloaded
	featureChurn      feature = "batch-retire" // many keys are created and deleted
	featureElect      feature = "holder-run"   // some holders use Holder.Run
	featureIdle       feature = "idle-retire"  // the final checks test the deletion of unused keys
	featurePriorities feature = "priorities"   // leaders hand over to nodes with a higher priority
	featureQueue      feature = "queue"        // clients wait in line for a key
	featureReads      feature = "paged-reads"  // clients read results of several pages
	featureSessions   feature = "many-keys"    // holders have several keys in one session
	featureSettings   feature = "settings"     // the cluster's settings change
	featureUpgrade    feature = "upgrade"      // nodes are upgraded when they restart
)

// profile is what a seed enables. Each seed uses a random subset of everything, because operations
// and faults suppress each other: a crash ends a hang, and a later write hides a lost one (Groce et
// al., "Swarm Testing", ISSTA 2012).
type profile struct {
	features []feature
	// omitted are the operations that clients do not use.
	omitted []history.Kind
	// failpoints are the enabled ones, with their probabilities.
	failpoints map[failpoint]float64
	// historyGrants and historyRenewals set how many past grants and renewals the cluster retains.
	historyGrants, historyRenewals int
	// keyPadding lengthens the keys of featureChurn, so that they fill several pages of a node's database.
	keyPadding int
	// clients is the number of clients that send random operations.
	clients int
	// keyQuota limits the keys of featureChurn, unless it is 0.
	keyQuota uint64
	sessions sessionPolicy
}

// drawProfile returns the profile of a seed. The same seed always gives the same profile.
func drawProfile(seed uint64) profile {
	random := newRandom(seed, "profile")
	p := profile{
		features: subset(random, 0.5, featureAdminister, featureBackups, featureChurn, featureElect, featureIdle,
			featureQueue, featureReads, featureSettings, featureUpgrade),
		omitted: subset(random, 0.25, history.Renew, history.Release, history.Forget, history.Evict,
			history.EvictNow, history.Retire, history.RetireWithFloor, history.GetStale),
		failpoints:      drawFailpoints(random),
		historyGrants:   oneOf(random, 1, 3, 16),
		historyRenewals: oneOf(random, 1, 2, 8),
		keyPadding:      oneOf(random, 0, maxKeyPadding),
		clients:         oneOf(random, 2, 3, 5),
		keyQuota:        oneOf[uint64](random, 0, 0, 10, 25),
		sessions: sessionPolicy{
			sessionQuota: oneOf[uint64](random, 0, 1, 2),
			impostors:    oneOf(random, false, true),
		},
	}
	p.features = append(p.features, subset(random, 0.6, featureSessions)...)
	maps.Copy(p.failpoints, drawSyncFailpoints(random))
	p.features = append(p.features, subset(random, 0.3, featurePriorities)...)

	switch kindOfSeed(seed) {
	case graySeed: // some failpoints restart a node, which erases what its failure detector has learned
		p.failpoints = nil
	case slowSeed: // the cluster must stay available, so nothing may fail or reject requests
		p.failpoints = nil
		p.keyQuota = 0
		p.sessions = sessionPolicy{}
		p.features = slices.DeleteFunc(p.features, func(f feature) bool { return f == featureSettings || f == featurePriorities })
	}
	return p
}

const maxKeyPadding = 200

func (p profile) has(f feature) bool { return slices.Contains(p.features, f) }

// drawPriority returns the priority of node i. Few values are used, so that some nodes have the same.
func drawPriority(seed uint64, i int) int {
	if !drawProfile(seed).has(featurePriorities) {
		return 0
	}
	return oneOf(newRandom(seed, "priority of "+nodeName(i)), 0, 1, 2, 100)
}

// Describe returns what a seed enables, and the limits of its nodes.
func Describe(seed uint64, nodes int) string {
	var text strings.Builder
	text.WriteString(fmt.Sprintf("%+v\n", drawProfile(seed)))
	for i := range nodes {
		text.WriteString(fmt.Sprintf("%s: priority %d, %+v\n", nodeName(i), drawPriority(seed, i), drawLimits(seed, i)))
	}
	return text.String()
}
