package peer

import (
	"fmt"
	"slices"
	"strings"
)

// mismatchLocked records that node id has another list or other settings than this one. The
// bootstrap cannot complete with it, even if an earlier process of the node had the same ones.
func (f *bootstrapper) mismatchLocked(id, difference string) {
	delete(f.handshaken, id)
	delete(f.views, id)
	f.mismatches[id] = difference
	f.warnLocked(id, "cannot found the cluster: a node has other settings; start all nodes with the same", "differs", difference)
}

// describeList returns the difference between this node's list and that of the node that sent h.
func (f *bootstrapper) describeList(h Handshake) string {
	return fmt.Sprintf("--cluster is %s at %s and %s at %s", strings.Join(f.listed(), ","), f.identity.ID, strings.Join(h.Bootstrap.List, ","), h.ID)
}

// describeSettings returns the differences between this node's settings and those of the node
// that sent h.
func (f *bootstrapper) describeSettings(h Handshake) string {
	var differ []string
	for _, d := range f.settings.Differences(h.Bootstrap.Settings) {
		differ = append(differ, fmt.Sprintf("--%s is %d at %s and %d at %s", d.Name, d.Own, f.identity.ID, d.Others, h.ID))
	}
	return strings.Join(differ, ", ")
}

// listMismatches returns the differences of all nodes with another list or other settings.
func (f *bootstrapper) listMismatches() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	var all []string
	for _, difference := range f.mismatches {
		all = append(all, difference)
	}
	slices.Sort(all)
	return all
}
