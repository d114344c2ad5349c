package api

import (
	"cmp"

	"github.com/leasenode/leasenode/api/internal/admission"
)

// CallBudget limits the memory for the calls on one node, and shares it between clients.
type CallBudget = admission.CallBudget

// NewCallBudget returns a budget of that many bytes.
func NewCallBudget(bytes uint64) *CallBudget { return admission.NewCallBudget(bytes) }

// Limits are the sizes at which a response is split. A zero field has its default. Nodes may use
// different values. The simulation draws tiny ones to reach rare paths.
type Limits struct {
	// PageBytes is the size at which a page ends early. Default and maximum: 2 MiB.
	PageBytes int
	// PageExamined limits the keys that a page examines, so that a listing with few hits does not
	// hold the read transaction for long. Default: 20,000.
	PageExamined int
	// BackupPartBytes is the size of one message of a backup. gRPC buffers about as much for a
	// client that does not read. Default: 64 KiB.
	BackupPartBytes int
}

// maxPageBytes limits the keys, owners and attributes in one page of a listing. [budgetPages] reserves memory
// accordingly.
const maxPageBytes = 2 << 20

func (l Limits) withDefaults() Limits {
	return Limits{
		PageBytes:       cmp.Or(l.PageBytes, maxPageBytes),
		PageExamined:    cmp.Or(l.PageExamined, 20_000),
		BackupPartBytes: cmp.Or(l.BackupPartBytes, 64<<10),
	}
}
