package lease

import "fmt"

// MemberAction is a kind of cluster membership change.
type MemberAction string

// Membership actions. They are idempotent, so it is safe to retry after an unknown outcome.
const (
	// MemberAdd adds a joining node as a learner, which replicates the log but does not vote.
	// It is rejected while a voter is down.
	MemberAdd MemberAction = "add"
	// MemberPromote makes a caught-up learner a voter.
	MemberPromote MemberAction = "promote"
	// MemberDemote makes a voter a learner.
	MemberDemote MemberAction = "demote"
	// MemberRemove removes a member. Its data directory cannot be used again.
	MemberRemove MemberAction = "remove"
	// MemberReplace removes a member that lost its data directory, and adds the joining node with
	// the same ID as a learner.
	MemberReplace MemberAction = "replace"
	// MemberTransfer transfers leadership to a voter.
	MemberTransfer MemberAction = "transfer"
)

// MemberChange applies an action to the member with the given ID.
type MemberChange struct {
	Action MemberAction
	ID     string
}

func (c MemberChange) String() string { return fmt.Sprintf("%.80s member %.80q", c.Action, c.ID) }

// MemberError rejects a membership change that is not possible in the cluster's current state. The
// rejected request changed nothing, but a previous attempt at a replacement may have removed the
// lost member.
type MemberError struct {
	Change MemberChange
	// Problem describes the cause and how to resolve it.
	Problem string
	// Transient reports that a later retry can succeed, for example once a learner has caught up.
	Transient bool
}

func (e *MemberError) Error() string { return fmt.Sprintf("%s: %s", e.Change, e.Problem) }

// Code returns [CodeMemberRejected].
func (e *MemberError) Code() Code { return CodeMemberRejected }
