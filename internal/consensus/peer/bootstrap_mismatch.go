package peer

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// To create ("bootstrap") a cluster, all its initial nodes must have the same member list (--cluster) and settings.
// They compare those in their handshakes. This file describes the differences for the operator.

// mismatchLocked records that node id has a different member list or settings. This blocks the
// bootstrap, even if the node matched before it restarted.
func (b *bootstrapper) mismatchLocked(id, difference string) {
	b.roster.recordMismatch(id, difference)
	b.warnLocked(id, "cannot bootstrap: configuration mismatch; start all nodes with the same settings",
		"mismatch", difference)
}

// describeList returns the difference between this node's member list and that of the node that sent h.
func (b *bootstrapper) describeList(h Handshake) string {
	return fmt.Sprintf("--cluster is %s at %s and %s at %s",
		strings.Join(b.sortedList(), ","), b.identity.ID, strings.Join(h.Bootstrap.List, ","), h.ID)
}

// describeSettings returns the differences between this node's settings and those of the node
// that sent h.
func (b *bootstrapper) describeSettings(h Handshake) string {
	var differ []string
	for _, d := range b.settings.Differences(h.Bootstrap.Settings) {
		differ = append(differ, fmt.Sprintf("--%s is %d at %s and %d at %s",
			d.Name, d.Own, b.identity.ID, d.Others, h.ID))
	}
	return strings.Join(differ, ", ")
}

// listMismatches describes all nodes whose member list or settings do not match.
func (b *bootstrapper) listMismatches() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	var all []string
	for _, difference := range b.roster.mismatches {
		all = append(all, difference)
	}
	slices.Sort(all)
	return all
}

// withCauses appends all mismatches and dial errors to text.
func (b *bootstrapper) withCauses(text string) string {
	parts := append([]string{text}, b.listMismatches()...)
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(b.roster.dialErrors)) {
		parts = append(parts, fmt.Sprintf("%s: %v", id, b.roster.dialErrors[id]))
	}
	return strings.Join(parts, "; ")
}
