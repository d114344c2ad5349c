package api_test

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/server/access"
)

// logged is what a node has written to its log.
type logged struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logged) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *logged) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// TestTheLeaderLogsWhoHasChangedTheCluster sends changes directly and through a follower, by a
// client that says in a header to be somebody else.
func TestTheLeaderLogsWhoHasChangedTheCluster(t *testing.T) {
	policy, err := access.Parse(fmt.Appendf(nil, "rules:\n  - identities: [\"*\"]\n    permissions: [admin]\ntokens:\n  - identity: \"Zoë\"\n    sha256: %x\n", sha256.Sum256([]byte("secret"))))
	if err != nil {
		t.Fatal(err)
	}
	logs := map[string]*logged{"n1": {}, "n2": {}}
	policed := func(f *fakeNode, n *api.Config) {
		n.Access, n.Logger = access.NewControl(policy), hclog.New(&hclog.LoggerOptions{Output: logs[n.ID]})
		f.leader, f.leads = api.Leader{ID: "n1", APIAddr: "n1:7201"}, n.ID == "n1"
	}
	leader, follower := startWith(t, "n1", policed), startWith(t, "n2", policed)
	follower.locked(func() { follower.peers["n1"] = leader.streamed(t, leader.peer) })
	ctx := metadata.AppendToOutgoingContext(within(t), "authorization", "Bearer secret", "leasenode-identity-bin", "mallory")
	for _, n := range []*running{leader, follower} {
		if _, err := leasepb.NewClusterServiceClient(n.public).ChangeSettings(ctx, &leasepb.ChangeSettingsRequest{Settings: map[string]uint64{"max-keys": 7}}); err != nil {
			t.Fatal(err)
		}
	}
	for id, changes := range map[string]int{"n1": 2, "n2": 1} {
		text := logs[id].String()
		if strings.Count(text, "administrative request") != changes || strings.Count(text, `identity="Zoë"`) != changes || strings.Contains(text, "mallory") || strings.Contains(text, "secret") {
			t.Errorf("%s has logged\n%s", id, text)
		}
	}
	if text := logs["n1"].String(); strings.Count(text, "forwarded=true") != 1 {
		t.Errorf("which of the two was forwarded?\n%s", text)
	}
}

func TestARejectionIsLoggedWithWhoAndWhat(t *testing.T) {
	policy, err := access.Parse(fmt.Appendf(nil, "rules: [{identities: [bob], permissions: [read], keys: ['*']}]\ntokens: [{identity: bob, sha256: %x}]", sha256.Sum256([]byte("secret"))))
	if err != nil {
		t.Fatal(err)
	}
	log := &logged{}
	n := startWith(t, "n1", func(_ *fakeNode, n *api.Config) {
		n.Access, n.Logger = access.NewControl(policy), hclog.New(&hclog.LoggerOptions{Output: log})
	})
	ctx := metadata.AppendToOutgoingContext(within(t), "authorization", "Bearer secret")
	_, err = leasepb.NewLeaseServiceClient(n.public).Renew(ctx, &leasepb.RenewRequest{Key: []byte("orders/1"), Owner: []byte("o"), Epoch: 7, TtlMs: 1000})
	for _, want := range []string{"bob", "hold", "orders/1", "epoch=7"} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("the log of %v lacks %q:\n%s", err, want, log)
		}
	}
}
