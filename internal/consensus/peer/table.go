package peer

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
)

// Member is a node in the membership.
type Member struct {
	ID string `json:"id"`
	// Addr is the peer address.
	Addr string `json:"addr"`
	// Incarnation identifies the member's data directory; see [Identity].
	Incarnation string `json:"incarnation"`
	// Learner means that the member has no vote.
	Learner bool `json:"learner,omitempty"`
}

// Table is a list of members, sorted by ID.
type Table []Member

// ClusterID returns the ID of the cluster with the initial members t: the hash of t.
func (t Table) ClusterID() string {
	h := sha256.New()
	for _, m := range t {
		fmt.Fprintf(h, "%q %q %q\n", m.ID, m.Addr, m.Incarnation)
	}
	return hex.EncodeToString(h.Sum(nil)[:16])
}

// Member returns the member called id.
func (t Table) Member(id string) (Member, bool) {
	i := slices.IndexFunc(t, func(m Member) bool { return m.ID == id })
	if i < 0 {
		return Member{}, false
	}
	return t[i], true
}

func sortTable(t Table) {
	slices.SortFunc(t, func(a, b Member) int { return strings.Compare(a.ID, b.ID) })
}
