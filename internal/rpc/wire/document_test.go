package wire_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/genproto/googleapis/rpc/code"
	"google.golang.org/genproto/googleapis/rpc/errdetails"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// docs/reference/grpc-api.md must list each reason with its gRPC code and metadata keys.
func TestReasonsAreDocumented(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/grpc-api.md")
	require.NoError(t, err)

	// A row of the table looks like this: | `REASON` | GRPC_CODE | description |
	type tableRow struct{ grpcCode, description string }
	rowPattern := regexp.MustCompile("(?m)^\\| `([A-Z_]+)` \\| ([A-Z_]+) \\| (.*) \\|$")
	rows := map[string]*tableRow{} // by reason
	for _, match := range rowPattern.FindAllStringSubmatch(string(page), -1) {
		rows[match[1]] = &tableRow{grpcCode: match[2], description: match[3]}
	}

	// Every declared code needs a row, except the two that only clients produce.
	source, err := os.ReadFile("../../../lease/errors.go")
	require.NoError(t, err)
	for _, declared := range regexp.MustCompile(`Code = "([A-Z_]+)"`).FindAllStringSubmatch(string(source), -1) {
		reason := declared[1]
		clientOnly := reason == string(lease.CodeFenced) || reason == string(lease.CodeRolledBack)
		if rows[reason] == nil && !clientOnly {
			t.Errorf("%s has no row", reason)
		}
	}

	// Each row must match the status that a node sends for such an error.
	for _, err := range []error{
		lease.ErrUnavailable, lease.ErrOutcomeUnknown, lease.ErrUnauthenticated, &lease.SessionLostError{},
		&lease.HeldError{}, &lease.LostError{}, &lease.InvalidError{}, &lease.ExhaustedError{Key: "k"}, &lease.NotWaitingError{},
		&lease.CompactedError{}, &protocol.WatchTooSlowError{}, &lease.MemberError{}, &lease.ForbiddenError{}, &lease.InUseError{},
		&lease.RestoringError{}, &lease.RestoreError{}, &lease.InitError{}, &lease.NotSupportedError{}, &lease.WrongClusterError{},
	} {
		st := wire.StatusOf(err, wire.Leader{})
		info := st.Details()[0].(*errdetails.ErrorInfo)
		row := rows[info.GetReason()]
		delete(rows, info.GetReason())
		if row == nil || row.grpcCode != code.Code_name[int32(st.Code())] {
			t.Errorf("%s has code %v; its row: %v", info.GetReason(), code.Code_name[int32(st.Code())], row)
			continue
		}
		for name := range info.GetMetadata() {
			if !strings.Contains(row.description, "`"+name+"`") {
				t.Errorf("the row of %s does not name %s", info.GetReason(), name)
			}
		}
	}

	// No error has matched the remaining rows.
	for reason := range rows {
		t.Errorf("there is no reason %s", reason)
	}
}
