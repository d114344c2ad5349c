package integration_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// newcomer begins to start a node of that name, which asks to join, and returns its number
// and a function that waits until it is a member and serves.
func (c *cluster) newcomer(id string) (i int, added func()) {
	c.t.Helper()
	i = len(c.Peers)
	return i, c.newcomerAt(id, c.Reserve())
}

// newcomerAt is newcomer for a node that serves clients at an address that was reserved.
func (c *cluster) newcomerAt(id, api string) (added func()) {
	c.t.Helper()
	c.Peers = append(c.Peers, node.Peer{ID: id, Addr: c.Reserve()})
	c.APIs = append(c.APIs, api)
	return c.starting(len(c.Peers) - 1)
}

// starting begins to start node i, and returns a function that waits until it serves.
func (c *cluster) starting(i int) func() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		c.Start(i)
	}()
	return func() {
		c.t.Helper()
		<-done
		if c.t.Failed() {
			c.t.FailNow()
		}
	}
}

func (c *cluster) changeMember(client *client.Client, action lease.MemberAction, id string) {
	c.t.Helper()
	// What may be done soon is asked again, as the command does.
	c.eventually(fmt.Sprintf("%s %s", action, id), func(ctx context.Context) bool {
		err := client.ChangeMember(ctx, lease.MemberChange{Action: action, ID: id})
		if _, rejected := errors.AsType[*lease.MemberError](err); rejected {
			c.t.Logf("%v", err)
		}
		return err == nil
	})
}

// pending waits until each member that runs knows that a node of that name asks to join. They
// learn it one by one, and any of them may be the next leader.
func (c *cluster) pending(id string) {
	c.t.Helper()
	for i, p := range c.Peers {
		if c.Node(i) == nil {
			continue
		}
		member := c.Client([]int{i}, client.WithFixedEndpoints())
		c.eventually(p.ID+" knows that "+id+" asks to join", func(ctx context.Context) bool {
			status, err := member.Status(ctx)
			return err == nil && len(status.Pending) == 1 && status.Pending[0].ID == id
		})
	}
}

// roles waits until the cluster has these members: those with a vote, then learners.
func (c *cluster) roles(client *client.Client, want string) {
	c.t.Helper()
	got := ""
	c.eventually("the members are "+want, func(ctx context.Context) bool {
		status, err := client.Status(ctx)
		var voters, learners []string
		for _, m := range status.Members {
			switch {
			case !m.Healthy:
				voters = append(voters, m.ID+"?")
			case m.Role == "learner":
				learners = append(learners, m.ID)
			default:
				voters = append(voters, m.ID)
			}
		}
		got = strings.Join(voters, ",") + "|" + strings.Join(learners, ",")
		return err == nil && got == want
	})
}

func TestANodeIsAddedPromotedAndLeads(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	client := c.dial(0, 1, 2)
	c.acquire("before")
	n4, added := c.newcomer("n4")
	c.pending("n4")
	c.changeMember(client, lease.MemberAdd, "n4")
	added()
	c.roles(client, "n1,n2,n3|n4")
	c.changeMember(client, lease.MemberPromote, "n4")
	c.roles(client, "n1,n2,n3,n4|")
	c.changeMember(client, lease.MemberTransfer, "n4")
	c.eventually("n4 is the leader", func(context.Context) bool { return c.leader() == n4 })
	result, err := c.dial(n4).Get(c.within(time.Minute), lease.GetRequest{Key: "before"})
	if err != nil || result.Record.Epoch != 1 {
		t.Errorf("%v, %v", result, err)
	}
	// It is a member after a restart, too, whatever it is told to join.
	c.Stop(n4)
	c.Start(n4)
	c.roles(client, "n1,n2,n3,n4|")
}

func TestALostDiskIsReplaced(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.startAll()
	client := c.dial(0, 1)
	c.acquire("before")
	c.Stop(2)
	if err := os.RemoveAll(c.Config(2).DataDir); err != nil {
		t.Fatal(err)
	}
	replaced := c.starting(2) // with the flags that it had
	c.pending("n3")
	err := client.ChangeMember(c.within(time.Minute), lease.MemberChange{Action: lease.MemberAdd, ID: "n3"})
	if _, rejected := errors.AsType[*lease.MemberError](err); !rejected || !strings.Contains(err.Error(), "leasenode member replace n3") {
		t.Errorf("add: %v", err)
	}
	err = client.ChangeMember(c.within(time.Minute), lease.MemberChange{Action: lease.MemberRemove, ID: "n1"})
	if _, rejected := errors.AsType[*lease.MemberError](err); !rejected || !strings.Contains(err.Error(), "would lose quorum") {
		t.Errorf("remove one of two that answer: %v", err)
	}
	c.changeMember(client, lease.MemberReplace, "n3")
	replaced()
	c.roles(client, "n1,n2|n3")
	c.changeMember(client, lease.MemberReplace, "n3") // finds it done
	c.changeMember(client, lease.MemberPromote, "n3")
	c.roles(client, "n1,n2,n3|")
	// Its vote counts: with it, one of the others can be missing.
	c.Stop(0)
	c.leader()
}

func TestARemovedNodeStopsForGood(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	leader := c.leader()
	client := c.dial()
	c.changeMember(client, lease.MemberRemove, c.Peers[leader].ID) // gives up the leadership first
	removed := c.Node(leader)
	select {
	case <-removed.Done():
	case <-time.After(time.Minute):
		t.Fatal("it goes on")
	}
	if _, ok := errors.AsType[*peer.RemovedError](removed.Err()); !ok || node.ExitCode(removed.Err()) != node.ExitRemoved {
		t.Errorf("%v", removed.Err())
	}
	c.Stop(leader)
	n, err := c.Open(c.within(time.Minute), leader)
	if err == nil {
		_ = n.Close()
	}
	if node.ExitCode(err) != node.ExitRemoved {
		t.Errorf("started again: %v", err)
	}
	c.leader()
}

// The only node that a client was told of is removed through it.
func TestAClientOutlivesTheNodeThatItRemoves(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.roles(c.dial(0), "n1,n2,n3|")
	client := c.dial(0)
	c.changeMember(client, lease.MemberRemove, "n1")
	c.Stop(0)
	c.roles(client, "n2,n3|")
}

func TestRejectedChangesOfMembers(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	client := c.dial()
	for _, test := range []struct {
		action lease.MemberAction
		id     string
		want   string
	}{
		{lease.MemberAdd, "n4", "no node with that name is waiting to join"},
		{lease.MemberPromote, "n4", "node is not a member; the members are n1"},
		{lease.MemberDemote, "n1", "node is the last voter"},
		{lease.MemberRemove, "n1", "node is the last voter"},
		{lease.MemberReplace, "n4", "node is not a member"},
		{lease.MemberTransfer, "n4", "node is not a member"},
	} {
		err := client.ChangeMember(c.within(time.Minute), lease.MemberChange{Action: test.action, ID: test.id})
		rejected, ok := errors.AsType[*lease.MemberError](err)
		if !ok || !strings.Contains(rejected.Problem, test.want) || rejected.Change.ID != test.id {
			t.Errorf("%s %s: %v", test.action, test.id, err)
		}
	}
	err := client.ChangeMember(c.within(time.Minute), lease.MemberChange{Action: lease.MemberAdd, ID: "N 4"})
	if invalid, ok := errors.AsType[*lease.InvalidError](err); !ok || invalid.Field != "id" {
		t.Errorf("%v", err)
	}
}

// A member that is started at another address says so, and is reached there by all.
func TestAMemberMoves(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long; make test-long runs it")
	}
	t.Parallel()
	c := startCluster(t, 3)
	client := c.dial()
	c.Stop(1)
	old := c.Peers[1].Addr
	c.Peers[1].Addr = c.Reserve()
	c.Start(1)
	c.eventually("its new address is known", func(ctx context.Context) bool {
		status, err := client.Status(ctx)
		return err == nil && len(status.Members) == 3 && status.Members[1].PeerAddr == c.Peers[1].Addr && status.Members[1].Healthy
	})
	// The old address is anybody's now.
	c.Stop(0)
	c.leader()
	t.Log("moved from", old)
}

// Settings change for all nodes at once, and stay.
func TestSettingsChangeWhileTheClusterServes(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long; make test-long runs it")
	}
	t.Parallel()
	c := startCluster(t, 3)
	follower := (c.leader() + 1) % 3
	client := c.dial(follower)
	c.acquire("a")
	settings, err := client.ChangeSettings(c.within(time.Minute), map[string]uint64{"max-keys": 1, "max-ttl-ms": 3_600_000})
	if err != nil || settings["max-keys"] != 1 || settings["history-grants"] == 0 {
		t.Fatalf("%v, %v", settings, err)
	}
	ask := func(key string, ttl time.Duration) error {
		_, err := client.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: key, Owner: "o", TTL: ttl})
		return err
	}
	if _, full := errors.AsType[*lease.ExhaustedError](ask("b", time.Hour)); !full {
		t.Error("a second key was granted")
	}
	if _, err := client.ChangeSettings(c.within(time.Minute), map[string]uint64{"max-keys": 2}); err != nil {
		t.Fatal(err)
	}
	if invalid, ok := errors.AsType[*lease.InvalidError](ask("b", time.Hour+time.Millisecond)); !ok || invalid.Field != "ttl_ms" {
		t.Errorf("a longer ttl: %v", invalid)
	}
	if err := ask("b", time.Hour); err != nil {
		t.Error(err)
	}
	if _, err := client.ChangeSettings(c.within(time.Minute), map[string]uint64{"keys": 2}); lease.CodeOf(err) != lease.CodeInvalid || !strings.Contains(err.Error(), "max-keys") {
		t.Errorf("an unknown setting: %v", err)
	}
	for i := range 3 {
		c.Stop(i)
	}
	c.startAll()
	if settings, err := c.dial().Settings(c.within(time.Minute)); err != nil || settings["max-keys"] != 2 || settings["max-ttl-ms"] != 3_600_000 {
		t.Errorf("after a restart: %v, %v", settings, err)
	}
}

// A cluster writes a later version of entries when all members support it, and earlier
// programs cannot come back then.
func TestALaterVersionOfEntries(t *testing.T) {
	if testing.Short() {
		t.Skip("takes long; make test-long runs it")
	}
	t.Parallel()
	const earlier, later = fsm.EntryVersion, fsm.EntryVersion + 1
	c := newCluster(t, 3)
	versions, held := map[string]uint64{}, map[string]uint64{}
	c.change = func(cfg *node.Config, deps *node.Deps) {
		deps.EntryVersion, cfg.HoldVersion = versions[cfg.ID], held[cfg.ID]
		deps.Tuning.VersionDelay = 100 * time.Millisecond
	}
	c.startAll()
	client := c.dial()
	version := func() uint64 {
		settings, err := client.Settings(c.within(time.Minute))
		if err != nil {
			t.Fatal(err)
		}
		return settings["entry-version"]
	}
	upgrade := func(i int, hold uint64) {
		c.Stop(i)
		versions[c.Peers[i].ID], held[c.Peers[i].ID] = later, hold
		c.Start(i)
		c.acquire(fmt.Sprintf("mixed-%d-%d", i, hold))
	}
	upgrade(0, 0)
	upgrade(1, earlier)
	upgrade(2, 0)
	// Nobody can observe that nothing happens; the leader looks once a second.
	if polltest.Until(3*time.Second, func() bool { return version() != earlier }) {
		t.Fatalf("version %d, though a member holds it", version())
	}
	upgrade(1, 0)
	c.eventually("the later version", func(context.Context) bool { return version() == later })
	c.acquire("after")
	c.Stop(0)
	versions["n1"] = earlier
	n, err := c.Open(c.within(time.Minute), 0)
	if err == nil {
		select {
		case <-n.Done():
			err = errors.Join(n.Err(), n.Close())
		case <-time.After(time.Minute):
			t.Fatal("the earlier program goes on")
		}
	}
	if unknown, ok := errors.AsType[*fsm.UnknownEntryError](err); !ok || unknown.Number != later || node.ExitCode(err) != node.ExitDiverged {
		t.Errorf("the earlier program: %v", err)
	}
}
