package arrows_test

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

// rows are the arrows: cmd -> internal/node -> api, raftnet -> fsm -> lease, and
// holder/client -> api/callstream, api/wire, api/leasepb, lease. A holder knows no client.
func rows() []row {
	harness := []string{"api/callstream", "jepsen-like/...", "holder", "holder/client", "lease", "api/wire", "api/leasepb", "internal/portblock", "internal/proccluster"}
	faultyNode := []string{"jepsen-like/...", "internal/node", "api", "fsm", "fsm/eventlog", "fsm/query", "raftnet", "raftnet/peer", "raftnet/storage", "lease"}
	return []row{
		{packages: "lease"},
		{packages: "lease/...", may: []string{"lease"}},
		// Also for "leasenode conformance".
		{packages: "lease/leasetest", may: []string{"lease"}},
		{packages: "lease/leasetest/...", may: []string{"lease", "lease/leasetest/..."}, support: true},

		{packages: "fsm", may: []string{"fsm/eventlog", "fsm/query", "lease"}},
		{packages: "fsm/eventlog", may: []string{"internal/wakeup", "fsm/query", "lease"}},
		{packages: "fsm/query", may: []string{"lease"}},
		{packages: "raftnet", may: []string{"internal/topgauge", "internal/flow", "internal/timerheap", "internal/wakeup", "raftnet/failover", "raftnet/peer", "raftnet/storage", "fsm", "fsm/query", "lease"}},
		{packages: "raftnet/failover", may: []string{"internal/wakeup"}},
		{packages: "raftnet/peer", may: []string{"internal/wakeup", "internal/tlsfiles", "raftnet/storage", "fsm", "lease"}},
		{packages: "raftnet/storage", may: []string{"raftnet/storage/wal"}},
		{packages: "raftnet/storage/wal", may: []string{"internal/wakeup"}},

		{packages: "api", may: []string{"internal/flow", "api/access", "api/callstream", "api/leasepb", "api/peerpb", "api/quota", "api/sendbudget", "api/turns", "api/watch", "api/wire", "fsm/query", "lease"}},
		{packages: "api/web", may: []string{"internal/quote", "api/leasepb", "api/webpb", "api/wire", "lease"}},
		{packages: "api/watch", may: []string{"api/leasepb", "api/sendbudget", "api/wire", "fsm/query", "lease"}},
		{packages: "api/access", may: []string{"internal/flow", "lease"}},
		{packages: "api/sendbudget", may: []string{"internal/flow", "lease"}},
		{packages: "api/turns", may: []string{"lease"}},
		{packages: "api/leasepb"},
		{packages: "api/webpage"},
		{packages: "api/webpb"},
		{packages: "api/peerpb"},
		{packages: "api/wire", may: []string{"api/leasepb", "lease"}},
		{packages: "api/quota", may: []string{"internal/topgauge", "api/access", "lease"}},
		{packages: "api/callstream", may: []string{"internal/flow", "internal/wakeup", "api/leasepb", "api/wire"}},

		{packages: "holder", may: []string{"internal/logqueue", "internal/timerheap", "internal/wakeup", "holder/internal/...", "lease"}},
		{packages: "holder/client", may: []string{"internal/logqueue", "internal/tlsfiles", "api/callstream", "api/leasepb", "api/wire", "holder/internal/...", "lease"}},
		{packages: "holder/internal/...", may: []string{"internal/logqueue", "lease"}},
		{packages: "holder/e2e"}, // tests only
		{packages: "holder/guard", may: []string{"holder", "lease"}},
		{packages: "holder/guard/...", may: []string{"holder/guard", "lease"}},
		{packages: "holder/guard/guardtest", may: []string{"holder/guard/...", "lease"}, support: true},
		{packages: "holder/holdermetrics", may: []string{"holder", "lease"}, exempt: "github.com/prometheus"},
		{packages: "holder/shards", may: []string{"internal/wakeup", "holder", "internal/logqueue", "lease"}},
		{packages: "holder/statestore", may: []string{"holder", "lease"}},
		{packages: "holder/statestore/statestoretest", may: []string{"holder/statestore"}, support: true},

		{packages: "internal/node", may: []string{"internal/jwtauth", "internal/tlsfiles", "api", "api/access", "api/watch", "api/web", "api/webpage", "api/callstream", "api/leasepb", "api/peerpb", "api/wire", "raftnet", "raftnet/peer", "raftnet/storage", "fsm", "fsm/eventlog", "fsm/query", "lease"}},
		// raftnet/storage is for the flags of serve alone: see the test of that.
		{packages: "cmd/leasenode", may: []string{"api/access", "internal/audit", "internal/backup", "internal/certs", "internal/tlsfiles", "internal/devcluster", "internal/inspect", "internal/lockrun", "internal/logqueue", "internal/node", "internal/parentpipe", "internal/quote", "holder", "holder/client", "lease", "lease/leasetest", "lease/tenant", "raftnet/storage"}},

		{packages: "internal/audit", may: []string{"internal/quote", "lease"}},
		{packages: "internal/backup", may: []string{"fsm", "lease"}},
		{packages: "internal/devcluster", may: []string{"internal/certs", "internal/portblock", "internal/proccluster", "internal/quote", "internal/tlsfiles", "holder/client", "lease"}},
		{packages: "internal/inspect", may: []string{"internal/devcluster", "fsm", "fsm/query", "lease", "raftnet/peer", "raftnet/storage"}},
		{packages: "internal/lockrun", may: []string{"internal/parentpipe", "holder", "lease"}},
		{packages: "internal/parentpipe"},

		// What users copy.
		{packages: "deploy/compose/demo", may: []string{"holder", "holder/client", "holder/shards", "lease"}},
		{packages: "deploy/containertest"}, // tests only
		{packages: "docs/spec"},            // tests only
		{packages: "clients"},              // tests only

		{packages: "testcluster", may: []string{"internal/node", "internal/nodetest", "internal/polltest", "holder/client", "lease"}, support: true},
		{packages: "internal/nodetest", may: []string{"internal/node", "internal/portblock/...", "holder/client", "lease", "raftnet", "raftnet/peer"}, support: true},
		{packages: "internal/portblock"},
		{packages: "internal/proccluster", may: []string{"internal/parentpipe"}},
		{packages: "internal/proccluster/clustertest", may: []string{"internal/polltest", "internal/portblock/...", "internal/proccluster", "holder/client", "lease"}, support: true},
		{packages: "internal/logqueue"},
		{packages: "internal/flow"},
		{packages: "internal/jwtauth", may: []string{"api/access", "internal/flow", "internal/wakeup", "lease"}},
		{packages: "internal/topgauge"},
		{packages: "internal/quote"},
		{packages: "internal/wakeup"},
		{packages: "internal/timerheap"},
		{packages: "internal/certs"},
		{packages: "internal/tlsfiles", may: []string{"lease"}},
		{packages: "internal/...", may: []string{"internal/..."}, support: true},

		{packages: "jepsen-like", may: harness},
		{packages: "jepsen-like/...", may: []string{"jepsen-like/history", "lease"}},
		{packages: "jepsen-like/chaosnode/...", may: faultyNode},
		{packages: "jepsen-like/cluster", may: harness},
		{packages: "jepsen-like/example", may: harness},
		{packages: "jepsen-like/history/historytest", may: []string{"jepsen-like/history", "lease", "lease/leasetest"}, support: true},
		// A judge knows only what was recorded.
		{packages: "jepsen-like/check", may: []string{"jepsen-like/history", "jepsen-like/model", "lease"}},
		{packages: "jepsen-like/faults"},
		{packages: "jepsen-like/chaosnode/control", may: []string{"jepsen-like/faults"}},
		{packages: "jepsen-like/nemesis", may: []string{"jepsen-like/faults", "jepsen-like/history"}},
		{packages: "jepsen-like/proxy", may: []string{"internal/wakeup", "jepsen-like/faults"}},
		{packages: "jepsen-like/report", may: []string{"jepsen-like/check", "jepsen-like/history", "lease"}},
		{packages: "jepsen-like/sim", may: append([]string{"api/watch", "api/wire", "internal/backup", "internal/inspect", "internal/wakeup", "holder", "holder/client"}, faultyNode...), support: true},
		{packages: "jepsen-like/sim/...", may: []string{"jepsen-like/..."}, support: true},
		// The load is a client's.
		{packages: "jepsen-like/workload", may: []string{"internal/wakeup", "api/callstream", "jepsen-like/history", "holder", "holder/client", "api/leasepb", "api/wire", "lease"}},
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
		{"fsm/query", []string{std}, "what is asked of the state links no store"},
		{"api", append([]string{"github.com/tidwall/btree"}, consensus...), "what is served does not depend on what a node is made of"},
		{"api", []string{"go.opentelemetry.io"}, "internal/node sends traces"},
		{"fsm/...", []string{"google.golang.org/grpc", "go.opentelemetry.io"}, "the state machine knows no network"},
		{"raftnet/...", []string{"google.golang.org/grpc", "go.opentelemetry.io"}, "the consensus does not know what is served"},
		{"api/wire", embedded, "programs that own keys embed it"},
		{"api/callstream", embedded, "programs that own keys embed it"},
		{"holder/...", embedded, "programs that own keys embed it"},
		{"holder", []string{"google.golang.org/grpc"}, "a holder works on any store"},
		{"holder/statestore", []string{"google.golang.org/grpc"}, "the client of a bucket is the caller's"},
		{"holder/guard", []string{"google.golang.org/grpc"}, "a resource has the protocol that it speaks"},
		{"jepsen-like/check", consensus, "a judge knows only what was recorded"},
		{"jepsen-like/workload", consensus, "the load is a client's"},
	}
}
