package peer

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"slices"
)

// Voucher is a member's signed statement that another node was a member at a log index.
//
// A node trusts only members that it knows. But one that was down may need a newer member for a
// quorum, while all the members that it knows are gone. So a joining node receives a voucher from a
// member, its sponsor, together with the sponsor's own vouchers: a chain that reaches back to an
// initial member. A [Membership] is enough to verify the chain, because it has each member's "incarnation": the hash of
// the public key in its data directory.
//
// For example, while n1 is down, n2 sponsors n4, and n4 later sponsors n5. n5 shows both vouchers to n1. Since
// n1 knows n2, the first makes it trust n4, and the second n5.
type Voucher struct {
	Sponsor    string            `json:"sponsor"`
	SponsorKey ed25519.PublicKey `json:"sponsor_key"`
	// ID and Incarnation identify the new member.
	ID          string `json:"id"`
	Incarnation string `json:"incarnation"`
	// Index is the log index of a committed membership that includes both the sponsor and the new member.
	Index     uint64 `json:"index"`
	Signature []byte `json:"signature"`
}

// maxVouchers limits a chain, which every handshake carries. The oldest vouchers are dropped.
const maxVouchers = 16

// incarnationOf returns the incarnation of the data directory with that key.
func incarnationOf(key ed25519.PublicKey) string {
	sum := sha256.Sum256(key)
	return base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(sum[:16])
}

// statement returns what the sponsor signs.
func (v Voucher) statement(clusterID string) []byte {
	return fmt.Appendf(nil, "leasenode voucher %q %q %q %d", clusterID, v.ID, v.Incarnation, v.Index)
}

func (v Voucher) hasValidSignature(clusterID string) bool {
	if len(v.SponsorKey) != ed25519.PublicKeySize { // Verify would panic
		return false
	}
	return ed25519.Verify(v.SponsorKey, v.statement(clusterID), v.Signature)
}

// vouchFor returns the chain for the node that sent h; nil unless both nodes are members in m.
func (i *Identity) vouchFor(h Handshake, m Membership) []Voucher {
	if !m.Has(h.ID, h.Incarnation) || !m.Has(i.ID, i.Incarnation) {
		return nil
	}
	v := Voucher{
		Sponsor:     i.ID,
		SponsorKey:  i.Key.Public().(ed25519.PublicKey),
		ID:          h.ID,
		Incarnation: h.Incarnation,
		Index:       m.Index,
	}
	v.Signature = ed25519.Sign(i.Key, v.statement(m.ClusterID()))
	chain := append(slices.Clone(i.handshake().Vouchers), v)
	return chain[max(0, len(chain)-maxVouchers):]
}

// vouches reports whether the vouchers in h prove that its sender became a member after m.
//
// Only vouchers with a later index than m count. Otherwise a node that was removed before m could get back in
// with its old ones.
func (m Membership) vouches(h Handshake) bool {
	var proved Member // the latest node that the chain has proved to be a member
	for _, v := range h.Vouchers[:min(len(h.Vouchers), maxVouchers)] {
		sponsor := Member{ID: v.Sponsor, Incarnation: incarnationOf(v.SponsorKey)}
		trusted := m.Has(sponsor.ID, sponsor.Incarnation) || sponsor == proved
		if trusted && v.Index > m.Index && v.hasValidSignature(m.ClusterID()) {
			proved = Member{ID: v.ID, Incarnation: v.Incarnation}
		}
	}
	return proved.ID != "" && proved == Member{ID: h.ID, Incarnation: h.Incarnation}
}
