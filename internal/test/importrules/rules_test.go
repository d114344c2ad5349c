package importrules_test

// module is the path of ours, in front of every package named here without it.
const module = "github.com/leasenode/leasenode/"

// row says what of ours the packages of a pattern may import directly, tests aside. A
// pattern is a package, or with /... it and all below it; the longest that fits counts.
type row struct {
	packages string
	may      []string // patterns, too
	exempt   string   // a module to which bans do not apply
	support  bool     // of tests: it may import testing, and no product package may import it
}

// rows are the arrows: cmd -> internal/app/node -> api, raftnet -> fsm -> lease, and
// holder/client -> internal/rpc/callstream, internal/rpc/wire, api/leasepb, lease. A holder knows no client.
func rows() []row {
	harness := []string{"internal/rpc/callstream", "jepsen-like/...", "holder", "holder/client", "lease", "internal/rpc/wire", "api/leasepb", "internal/base/portblock", "internal/base/proccluster"}
	faultyNode := []string{"jepsen-like/...", "internal/app/node", "api", "fsm", "internal/state/eventlog", "internal/state/query", "raftnet", "internal/consensus/peer", "internal/consensus/storage", "lease"}
	return []row{
		{packages: "lease"},
		{packages: "lease/...", may: []string{"lease"}},
		// Also for "leasenode conformance".
		{packages: "lease/leasetest", may: []string{"lease"}},
		{packages: "lease/leasetest/...", may: []string{"lease", "lease/leasetest/..."}, support: true},

		{packages: "fsm", may: []string{"internal/state/eventlog", "internal/state/query", "lease"}},
		{packages: "internal/state/eventlog", may: []string{"internal/base/wakeup", "internal/state/query", "lease"}},
		{packages: "internal/state/query", may: []string{"lease"}},
		{packages: "raftnet", may: []string{"internal/base/topgauge", "internal/base/flow", "internal/base/timerheap", "internal/base/wakeup", "raftnet/internal/failover", "internal/consensus/peer", "internal/consensus/storage", "fsm", "internal/state/query", "lease"}},
		{packages: "raftnet/internal/failover", may: []string{"internal/base/wakeup"}},
		{packages: "internal/consensus/peer", may: []string{"internal/base/wakeup", "internal/base/tlsfiles", "internal/consensus/storage", "fsm", "lease"}},
		{packages: "internal/consensus/storage", may: []string{"internal/consensus/storage/wal"}},
		{packages: "internal/consensus/storage/wal", may: []string{"internal/base/wakeup"}},

		{packages: "api", may: []string{"internal/base/flow", "internal/server/access", "internal/rpc/callstream", "api/leasepb", "internal/rpc/peerpb", "api/internal/quota", "internal/server/sendbudget", "api/internal/limiter", "internal/server/watch", "internal/rpc/wire", "internal/state/query", "lease"}},
		{packages: "internal/server/web", may: []string{"internal/base/quote", "api/leasepb", "internal/server/webpb", "internal/rpc/wire", "lease"}},
		{packages: "internal/server/watch", may: []string{"api/leasepb", "internal/server/sendbudget", "internal/rpc/wire", "internal/state/query", "lease"}},
		{packages: "internal/server/access", may: []string{"internal/base/flow", "lease"}},
		{packages: "internal/server/sendbudget", may: []string{"internal/base/flow", "lease"}},
		{packages: "api/internal/limiter", may: []string{"lease"}},
		{packages: "api/leasepb"},
		{packages: "internal/server/webui"},
		{packages: "internal/server/webpb"},
		{packages: "internal/rpc/peerpb"},
		{packages: "internal/rpc/wire", may: []string{"api/leasepb", "lease"}},
		{packages: "api/internal/quota", may: []string{"internal/base/topgauge", "internal/server/access", "lease"}},
		{packages: "internal/rpc/callstream", may: []string{"internal/base/flow", "internal/base/wakeup", "api/leasepb", "internal/rpc/wire"}},

		{packages: "holder", may: []string{"internal/base/logqueue", "internal/base/timerheap", "internal/base/wakeup", "holder/internal/...", "lease"}},
		{packages: "holder/client", may: []string{"internal/base/logqueue", "internal/base/tlsfiles", "internal/rpc/callstream", "api/leasepb", "internal/rpc/wire", "holder/internal/...", "lease"}},
		{packages: "holder/internal/...", may: []string{"internal/base/logqueue", "lease"}},
		{packages: "holder/e2e"}, // tests only
		{packages: "holder/guard", may: []string{"holder", "lease"}},
		{packages: "holder/guard/...", may: []string{"holder/guard", "lease"}},
		{packages: "holder/guard/guardtest", may: []string{"holder/guard/...", "lease"}, support: true},
		{packages: "holder/holdermetrics", may: []string{"holder", "lease"}, exempt: "github.com/prometheus"},
		{packages: "holder/shards", may: []string{"internal/base/wakeup", "holder", "internal/base/logqueue", "lease"}},
		{packages: "holder/statestore", may: []string{"holder", "lease"}},
		{packages: "holder/statestore/statestoretest", may: []string{"holder/statestore"}, support: true},

		{packages: "internal/app/node", may: []string{"internal/server/jwtauth", "internal/base/tlsfiles", "api", "internal/server/access", "internal/server/watch", "internal/server/web", "internal/server/webui", "internal/rpc/callstream", "api/leasepb", "internal/rpc/peerpb", "internal/rpc/wire", "raftnet", "internal/consensus/peer", "internal/consensus/storage", "fsm", "internal/state/eventlog", "internal/state/query", "lease"}},
		// internal/consensus/storage is for the flags of serve alone: see the test of that.
		{packages: "cmd/leasenode", may: []string{"internal/server/access", "internal/app/audit", "internal/app/backup", "internal/base/certs", "internal/base/tlsfiles", "cmd/leasenode/internal/devcluster", "internal/app/inspect", "cmd/leasenode/internal/lockrun", "internal/base/logqueue", "internal/app/node", "internal/base/parentpipe", "internal/base/quote", "holder", "holder/client", "lease", "lease/leasetest", "lease/tenant", "internal/consensus/storage"}},

		{packages: "internal/app/audit", may: []string{"internal/base/quote", "lease"}},
		{packages: "internal/app/backup", may: []string{"fsm", "lease"}},
		{packages: "cmd/leasenode/internal/devcluster", may: []string{"internal/base/certs", "internal/base/portblock", "internal/base/proccluster", "internal/base/quote", "internal/base/tlsfiles", "holder/client", "lease"}},
		{packages: "internal/app/inspect", may: []string{"cmd/leasenode/internal/devcluster", "fsm", "internal/state/query", "lease", "internal/consensus/peer", "internal/consensus/storage"}},
		{packages: "cmd/leasenode/internal/lockrun", may: []string{"internal/base/parentpipe", "holder", "lease"}},
		{packages: "internal/base/parentpipe"},

		// What users copy.
		{packages: "deploy/compose/demo", may: []string{"holder", "holder/client", "holder/shards", "lease"}},
		{packages: "deploy/containertest"}, // tests only
		{packages: "docs/spec"},            // tests only
		{packages: "clients"},              // tests only

		{packages: "testcluster", may: []string{"internal/app/node", "internal/test/nodetest", "internal/test/polltest", "holder/client", "lease"}, support: true},
		{packages: "internal/test/nodetest", may: []string{"internal/app/node", "internal/base/portblock/...", "holder/client", "lease", "raftnet", "internal/consensus/peer"}, support: true},
		{packages: "internal/base/portblock"},
		{packages: "internal/base/proccluster", may: []string{"internal/base/parentpipe"}},
		{packages: "internal/test/clustertest", may: []string{"internal/test/polltest", "internal/base/portblock/...", "internal/base/proccluster", "holder/client", "lease"}, support: true},
		{packages: "internal/base/logqueue"},
		{packages: "internal/base/flow"},
		{packages: "internal/server/jwtauth", may: []string{"internal/server/access", "internal/base/flow", "internal/base/wakeup", "lease"}},
		{packages: "internal/base/topgauge"},
		{packages: "internal/base/quote"},
		{packages: "internal/base/wakeup"},
		{packages: "internal/base/timerheap"},
		{packages: "internal/base/certs"},
		{packages: "internal/base/tlsfiles", may: []string{"lease"}},
		{packages: "internal/...", may: []string{"internal/..."}, support: true},

		{packages: "jepsen-like", may: harness},
		{packages: "jepsen-like/...", may: []string{"jepsen-like/history", "lease"}},
		{packages: "jepsen-like/chaosnode/...", may: faultyNode},
		{packages: "jepsen-like/internal/cluster", may: harness},
		{packages: "jepsen-like/example", may: harness},
		{packages: "jepsen-like/internal/historytest", may: []string{"jepsen-like/history", "lease", "lease/leasetest"}, support: true},
		// A judge knows only what was recorded.
		{packages: "jepsen-like/internal/check", may: []string{"jepsen-like/history", "jepsen-like/internal/model", "lease"}},
		{packages: "internal/chaos/faults"},
		{packages: "jepsen-like/internal/control", may: []string{"internal/chaos/faults"}},
		{packages: "jepsen-like/internal/nemesis", may: []string{"internal/chaos/faults", "jepsen-like/history"}},
		{packages: "internal/chaos/proxy", may: []string{"internal/base/wakeup", "internal/chaos/faults"}},
		{packages: "jepsen-like/internal/report", may: []string{"jepsen-like/internal/check", "jepsen-like/history", "lease"}},
		{packages: "jepsen-like/internal/sim", may: append([]string{"internal/server/watch", "internal/rpc/wire", "internal/app/backup", "internal/app/inspect", "internal/base/wakeup", "holder", "holder/client"}, faultyNode...), support: true},
		{packages: "jepsen-like/internal/sim/...", may: []string{"jepsen-like/..."}, support: true},
		// The load is a client's.
		{packages: "jepsen-like/workload", may: []string{"internal/base/wakeup", "internal/rpc/callstream", "jepsen-like/history", "holder", "holder/client", "api/leasepb", "internal/rpc/wire", "lease"}},
	}
}

// ban says what the packages of a pattern may not have in their program, directly or not.
// A path stands for itself and all below it, and std for all but the standard library.
type ban struct {
	packages  string
	forbidden []string
	why       string
}

// std stands for all that is not of the standard library, nor of this module.
const std = "not the standard library"

// consensus is what only nodes are made of.
func consensus() []string {
	return []string{"github.com/hashicorp/raft", "github.com/hashicorp/raft-boltdb", "github.com/hashicorp/raft-wal", "go.etcd.io/bbolt"}
}

// embedded is what a program that owns keys does not get from the holder, the logger of
// nodes among it.
func embedded() []string {
	return append([]string{"github.com/coreos/go-oidc", "github.com/go-jose", "github.com/prometheus", "github.com/spf13", "github.com/hashicorp/go-hclog", "github.com/fatih/color", "github.com/mattn/go-isatty", "go.opentelemetry.io", "testing", "flag"}, consensus()...)
}

// bans are about the code of others. Of ours, rows say enough.
func bans() []ban {
	consensus, embedded := consensus(), embedded()
	return []ban{
		{"lease", []string{std}, "the domain has the standard library only"},
		{"lease/tenant", []string{std}, "the domain has the standard library only"},
		{"internal/state/query", []string{std}, "what is asked of the state links no store"},
		{"api", append([]string{"github.com/tidwall/btree"}, consensus...), "what is served does not depend on what a node is made of"},
		{"api", []string{"go.opentelemetry.io"}, "internal/app/node sends traces"},
		{"fsm/...", []string{"google.golang.org/grpc", "go.opentelemetry.io"}, "the state machine knows no network"},
		{"raftnet/...", []string{"google.golang.org/grpc", "go.opentelemetry.io"}, "the consensus does not know what is served"},
		{"internal/rpc/wire", embedded, "programs that own keys embed it"},
		{"internal/rpc/callstream", embedded, "programs that own keys embed it"},
		{"holder/...", embedded, "programs that own keys embed it"},
		{"holder", []string{"google.golang.org/grpc"}, "a holder works on any store"},
		{"holder/statestore", []string{"google.golang.org/grpc"}, "the client of a bucket is the caller's"},
		{"holder/guard", []string{"google.golang.org/grpc"}, "a resource has the protocol that it speaks"},
		{"jepsen-like/internal/check", consensus, "a judge knows only what was recorded"},
		{"jepsen-like/workload", consensus, "the load is a client's"},
	}
}
