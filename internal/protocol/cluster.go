package protocol

import (
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/lease"
)

// MaxClusterIDBytes is the maximum length of a cluster ID.
const MaxClusterIDBytes = 64

// ValidateClusterID returns an [*lease.InvalidError] if id cannot be a cluster ID.
func ValidateClusterID(id string) error {
	const alphabet = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_-"
	validCharacters := strings.Trim(id, alphabet) == ""
	if id == "" || len(id) > MaxClusterIDBytes || !validCharacters {
		return &lease.InvalidError{
			Field:   "cluster_id",
			Problem: fmt.Sprintf("is %.80q", id),
			Limit:   fmt.Sprintf("1 to %d letters, digits, hyphens or underscores", MaxClusterIDBytes),
		}
	}
	return nil
}

// ValidateInit returns an [*lease.InvalidError] if r is out of bounds.
func ValidateInit(r lease.InitRequest) error {
	if r.EpochFloor > lease.MaxEpochFloor {
		return &lease.InvalidError{
			Field:   "epoch_floor",
			Problem: fmt.Sprintf("is %d", r.EpochFloor),
			Limit:   fmt.Sprintf("at most %d", uint64(lease.MaxEpochFloor)),
		}
	}
	if r.AwaitRestore && r.EpochFloor > 0 {
		return &lease.InvalidError{
			Field:   "epoch_floor",
			Problem: fmt.Sprintf("is %d", r.EpochFloor),
			Limit:   "0 with await_restore",
		}
	}
	return nil
}

const (
	maxMemberIDBytes = 64
	// MemberIDLimit describes valid node IDs, for use in error messages.
	MemberIDLimit = "1 to 64 of a-z, 0-9 and -"
)

// ValidateMemberID returns an [*lease.InvalidError] if id is not a valid node ID.
func ValidateMemberID(id string) error {
	if id == "" || len(id) > maxMemberIDBytes || strings.Trim(id, "abcdefghijklmnopqrstuvwxyz0123456789-") != "" {
		return &lease.InvalidError{Field: "id", Problem: fmt.Sprintf("is %.80q", id), Limit: MemberIDLimit}
	}
	return nil
}

// ValidateMemberChange returns an [*lease.InvalidError] if the action or the ID is invalid.
func ValidateMemberChange(c lease.MemberChange) error {
	switch c.Action {
	case lease.MemberAdd, lease.MemberPromote, lease.MemberDemote, lease.MemberRemove,
		lease.MemberReplace, lease.MemberTransfer:
		return ValidateMemberID(c.ID)
	}
	return &lease.InvalidError{
		Field:   "action",
		Problem: fmt.Sprintf("is %.80q", string(c.Action)),
		Limit:   "one of add, promote, demote, remove, replace and transfer",
	}
}

// maxLag is the number of log entries that a healthy node may be behind. Nodes report their positions at slightly
// different times, so it has to exceed what a cluster commits in between.
const maxLag = 1000

// Lagging reports whether a node has fallen behind its cluster. applied is the last log index that the node has
// applied, and furthest is the highest such index of any node. A node lags if it is more than 1,000 entries
// behind, or if it has applied nothing while others have, as after a start.
func Lagging(applied, furthest uint64) bool {
	return applied < furthest && (applied == 0 || furthest-applied > maxLag)
}
