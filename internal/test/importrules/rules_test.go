// Package importrules_test enforces the architecture: which packages are public, the direction of
// imports, and what each package may link. The rules apply to non-test code.
package importrules_test

import (
	"slices"
	"strings"
)

// public returns the packages that other modules can import. Adding one extends the API.
func public() []string {
	return []string{
		"lease", "lease/leasetest", "lease/tenant", "api/leasepb", "testcluster", "jepsen-like/reporter",
		"holder", "holder/client", "holder/holdermetrics", "holder/ondemand", "holder/ondemand/httproute",
		"holder/statestore", "holder/statestore/statestoretest",
		"holder/guard", "holder/guard/httpguard", "holder/guard/sqlguard",
		"api", "fsm", "raftnet", "node", "proxy", "admin/backup", "admin/inspect", // documented as unstable
	}
}

// layers returns package patterns, lowest layer first. A package belongs to the first pattern that
// matches it, and may import only from that layer and lower ones.
func layers() []string {
	return []string{
		"lease",
		"lease/...",
		"api/leasepb",
		"internal/base/...",
		"internal/rpc/...",
		"holder/...",
		"internal/tenantdb/internal/...",
		"internal/tenantdb",
		"proxy/internal/...",
		"proxy",
		"internal/state/...",
		"internal/consensus/...",
		"internal/server/...",
		"fsm",
		"raftnet/internal/...",
		"raftnet",
		"api/internal/...",
		"api",
		"node/...",
		"admin/...",
		"cmd/leasenode/internal/...",
		"cmd/leasenode",
		"deploy/...",
		"examples/...",
		"internal/chaos/...",
		"jepsen-like/...",
		"internal/test/...",
		"testcluster",
	}
}

// isShared reports whether path is in the top-level internal directory, and is not test support.
// Such a package needs users in two directories, and must not depend on [serverLayers].
func isShared(path string) bool {
	return strings.HasPrefix(path, "internal/") && !strings.HasPrefix(path, "internal/test/")
}

// serverLayers returns the directories of the server. The generated protocol, api/leasepb, is exempt.
func serverLayers() []string { return []string{"fsm/...", "raftnet/...", "api/...", "node/..."} }

// A ban forbids direct and indirect dependencies that the layers would allow.
type ban struct {
	packages  []string
	forbidden []string
	reason    string
}

// thirdParty is the pattern for every package outside this module and the standard library.
const thirdParty = "third party"

func bans() []ban {
	type list = []string
	consensus := list{"github.com/hashicorp/raft/...", "github.com/hashicorp/raft-boltdb/...", "go.etcd.io/bbolt/..."}
	grpc, tracing := "google.golang.org/grpc/...", "go.opentelemetry.io/..."
	server := slices.Concat(consensus, list{
		tracing, "github.com/coreos/...", "github.com/go-jose/...", "github.com/spf13/...",
		"github.com/hashicorp/go-hclog", "testing", "flag", "lease/leasetest",
	})
	return []ban{
		{list{"lease", "lease/tenant", "internal/state/query"}, list{thirdParty, "lease/leasetest"}, "the domain uses only the standard library"},
		{list{"holder/..."}, server, "applications embed it"},
		{list{"holder/...", "node", "testcluster"}, list{"github.com/benbjohnson/...", "modernc.org/...", "github.com/aws/..."}, "only the proxy has databases"},
		{list{"internal/tenantdb/internal/catalog"}, list{thirdParty}, "it only makes decisions"},
		{list{"holder", "holder/client", "holder/ondemand/...", "holder/guard/...", "holder/statestore/..."}, list{"github.com/prometheus/..."}, "metrics are optional"},
		{list{"holder", "holder/ondemand/...", "holder/guard", "holder/statestore"}, list{grpc}, "it works with any lease.Store"},
		{list{"holder/client"}, list{"holder"}, "the client is usable without a holder"},
		{list{"fsm", "raftnet"}, list{grpc, tracing}, "consensus does not depend on the API"},
		{list{"internal/consensus/storage/..."}, list{"lease"}, "the log is opaque to storage"},
		{list{"internal/consensus/peer"}, list{"fsm"}, "peer connections do not depend on the state machine"},
		{list{"api", "internal/server/..."}, slices.Concat(consensus, list{tracing, "internal/state/eventlog"}), "the API uses the node through interfaces"},
		{list{"node"}, list{"holder/...", "lease/leasetest"}, "the server contains no client or test double"},
		{list{"lease/leasetest"}, list{"testing"}, "programs can run the suite against a live store"},
		{list{"jepsen-like/internal/workload", "jepsen-like/reporter"}, consensus, "a workload is a client of the cluster"},
		{list{"jepsen-like/internal/check"}, append(list{"holder/...", "lease/leasetest"}, consensus...), "checkers are independent of the code under test"},
	}
}
