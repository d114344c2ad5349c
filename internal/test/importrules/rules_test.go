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
		"holder", "holder/client", "holder/holdermetrics",
		"holder/guard", "holder/guard/httpguard", "holder/guard/sqlguard",
		// These are documented as unstable.
		"holder/ondemand", "api", "fsm", "raftnet", "node", "proxy", "admin/backup", "admin/inspect",
	}
}

// layers returns package patterns, lowest layer first. A package belongs to the first pattern that
// matches it, and may import only from that layer and lower ones.
func layers() []string {
	return []string{
		"lease",
		"internal/protocol/...",
		"lease/...",
		"api/leasepb",
		"internal/base/...",
		"internal/rpc/...",
		"holder/...",
		"proxy/internal/objects",
		"proxy/internal/tenantdb/internal/...",
		"proxy/internal/tenantdb",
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
		{
			packages:  list{"lease", "lease/tenant", "internal/protocol", "internal/state/query"},
			forbidden: list{thirdParty, "lease/leasetest"},
			reason:    "the domain uses only the standard library",
		},
		{
			packages:  list{"holder/..."},
			forbidden: server,
			reason:    "applications embed it",
		},
		{
			packages:  list{"holder/...", "node", "testcluster"},
			forbidden: list{"github.com/benbjohnson/...", "modernc.org/...", "github.com/aws/..."},
			reason:    "only the proxy has databases",
		},
		{
			packages:  list{"proxy/internal/tenantdb/internal/catalog"},
			forbidden: list{thirdParty},
			reason:    "it only makes decisions",
		},
		{
			packages: list{
				"holder", "holder/client", "holder/ondemand/...", "holder/guard/...",
			},
			forbidden: list{"github.com/prometheus/..."},
			reason:    "metrics are optional",
		},
		{
			packages:  list{"holder", "holder/ondemand/...", "holder/guard"},
			forbidden: list{grpc},
			reason:    "it works with any lease.Store",
		},
		{
			packages:  list{"holder/client"},
			forbidden: list{"holder"},
			reason:    "the client is usable without a holder",
		},
		{
			packages:  list{"fsm", "raftnet"},
			forbidden: list{grpc, tracing},
			reason:    "consensus does not depend on the API",
		},
		{
			packages:  list{"internal/consensus/storage/..."},
			forbidden: list{"lease"},
			reason:    "the log is opaque to storage",
		},
		{
			packages:  list{"internal/consensus/peer"},
			forbidden: list{"fsm"},
			reason:    "peer connections do not depend on the state machine",
		},
		{
			packages:  list{"api", "internal/server/..."},
			forbidden: slices.Concat(consensus, list{tracing, "internal/state/eventlog"}),
			reason:    "the API uses the node through interfaces",
		},
		{
			packages:  list{"node"},
			forbidden: list{"holder/...", "lease/leasetest"},
			reason:    "the server contains no client or test double",
		},
		{
			packages:  list{"lease/leasetest"},
			forbidden: list{"testing"},
			reason:    "examples and other programs can use the in-memory store",
		},
		{
			packages:  list{"jepsen-like/internal/workload", "jepsen-like/reporter"},
			forbidden: consensus,
			reason:    "a workload is a client of the cluster",
		},
		{
			packages:  list{"jepsen-like/internal/check"},
			forbidden: append(list{"holder/...", "lease/leasetest"}, consensus...),
			reason:    "checkers are independent of the code under test",
		},
	}
}
