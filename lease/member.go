package lease

import (
	"fmt"
	"strings"
)

// MemberAction is what is done to a member of a cluster.
type MemberAction string

// The actions. Each, repeated when it has been done, succeeds and changes nothing, so that
// an unknown outcome can be followed by the same request.
const (
	// MemberAdd makes a node that asks to join a learner: it gets the log, and has no vote.
	MemberAdd MemberAction = "add"
	// MemberPromote gives a learner that has caught up a vote.
	MemberPromote MemberAction = "promote"
	// MemberDemote makes a voter a learner.
	MemberDemote MemberAction = "demote"
	// MemberRemove removes a member. Its data directory cannot be used again.
	MemberRemove MemberAction = "remove"
	// MemberReplace removes a member whose data directory is lost, and makes the node that
	// asks to join under its name a learner.
	MemberReplace MemberAction = "replace"
	// MemberTransfer makes a voter the leader.
	MemberTransfer MemberAction = "transfer"
)

// MemberChange is one action on the member of a name.
type MemberChange struct {
	Action MemberAction
	ID     string
}

const (
	maxMemberIDBytes = 64
	// MemberIDLimit says what the name of a node has to be.
	MemberIDLimit = "1 to 64 of a-z, 0-9 and -"
)

// ValidateMemberID returns an [*InvalidError] if id is not a valid node ID.
func ValidateMemberID(id string) error {
	if id == "" || len(id) > maxMemberIDBytes || strings.Trim(id, "abcdefghijklmnopqrstuvwxyz0123456789-") != "" {
		return &InvalidError{Field: "id", Problem: fmt.Sprintf("is %q", id), Limit: MemberIDLimit}
	}
	return nil
}

// Validate returns an [*InvalidError] if c names no action or no possible node.
func (c MemberChange) Validate() error {
	switch c.Action {
	case MemberAdd, MemberPromote, MemberDemote, MemberRemove, MemberReplace, MemberTransfer:
		return ValidateMemberID(c.ID)
	}
	return &InvalidError{Field: "action", Problem: fmt.Sprintf("is %q", string(c.Action)), Limit: "one of add, promote, demote, remove, replace and transfer"}
}

func (c MemberChange) String() string { return fmt.Sprintf("%s member %q", c.Action, c.ID) }

// MemberError refuses a change of the members that the cluster cannot make as it is now.
// The refused request has changed nothing; an earlier try of a replacement may have removed the
// lost member.
type MemberError struct {
	Change MemberChange
	// Problem is what is in the way, and what to do about it.
	Problem string
	// Transient says that it goes away by itself, as that a learner has not caught up yet.
	Transient bool
}

func (e *MemberError) Error() string { return fmt.Sprintf("%s: %s", e.Change, e.Problem) }

// Code returns [CodeMemberRejected].
func (e *MemberError) Code() Code { return CodeMemberRejected }
