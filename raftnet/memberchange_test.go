package raftnet_test

import (
	"context"
	"math"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// The error of a membership change tells the operator whether it can have had an effect. ErrUnavailable and a
// MemberError promise that it has had none, and ErrOutcomeUnknown promises nothing.

// lateTimeoutNow delays TimeoutNow, the request by which a leader tells its successor to campaign. It puts a function
// that sends the request on deliver, and returns result to the leader. While deliver is full, requests pass normally.
type lateTimeoutNow struct {
	raftnet.Transport
	result  error
	deliver chan<- func() error
}

func (l lateTimeoutNow) TimeoutNow(id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, _ *raft.TimeoutNowResponse) error {
	send := func() error { return l.Transport.TimeoutNow(id, target, args, &raft.TimeoutNowResponse{}) }
	select {
	case l.deliver <- send:
		return l.result
	default:
		return send()
	}
}

// The request to campaign is delayed until the transfer has timed out, and then still takes effect.
func TestLeadershipTransferTimeoutHasUnknownOutcome(t *testing.T) {
	for name, result := range map[string]error{"acknowledged": nil, "response lost": errPartitioned} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				deliver := make(chan func() error, 1)
				c := openClusterWith(t, 3, func(cfg *raftnet.Config) {
					cfg.Transport = lateTimeoutNow{Transport: cfg.Transport, result: result, deliver: deliver}
				})
				defer c.close()
				leader := c.leader()
				successor := c.others(leader)[0]

				// A leader that is asked to remove itself first transfers its leadership. However that transfer ends,
				// the removal has not happened, so its outcome is known.
				err := leader.ChangeMember(t.Context(), lease.MemberChange{Action: lease.MemberRemove, ID: string(leader.id)})
				assert.ErrorIs(t, err, lease.ErrUnavailable)
				assert.NotErrorIs(t, err, lease.ErrOutcomeUnknown)
				<-deliver // discard the TimeoutNow of that transfer

				// The outcome of the transfer itself is unknown, because the late request can still elect the
				// successor.
				err = leader.ChangeMember(t.Context(), lease.MemberChange{Action: lease.MemberTransfer, ID: string(successor.id)})
				assert.ErrorIs(t, err, lease.ErrOutcomeUnknown)
				assert.NotErrorIs(t, err, lease.ErrUnavailable)
				sendLate := <-deliver
				require.NoError(t, sendLate())
				if got := c.leader(leader); got != successor {
					t.Errorf("%s leads, want %s", got.id, successor.id)
				}
			})
		})
	}
}

// joining is a fake directory of members. It reports that each of the three members has a replacement waiting to join:
// a node with the same name, but a new data directory.
type joining struct {
	// reach is called when the leader looks for such a node at its address.
	reach func() error
	// spoil, if not nil, changes what such a node has reported.
	spoil func(*peer.PendingNode)
}

func (*joining) SetConfiguration(uint64, raft.Configuration) error { return nil }
func (*joining) AdvertisedAddr(string) string                      { return "" }
func (*joining) EntryVersion() uint64                              { return 0 }
func (*joining) Outdated(uint64) []string                          { return nil }
func (*joining) ServerID(name, incarnation string) string          { return name + "@" + incarnation }

func (j *joining) Pending() (nodes []peer.PendingNode) {
	for _, id := range []string{"n0", "n1", "n2"} {
		node := peer.PendingNode{ID: id, Incarnation: "new", PeerAddr: id, EntryVersion: math.MaxUint64}
		if j.spoil != nil {
			j.spoil(&node)
		}
		nodes = append(nodes, node)
	}
	return nodes
}

func (j *joining) Identify(_ context.Context, _ peer.PendingNode) (string, error) {
	return "new", j.reach()
}

// A replacement removes the old member, and then adds the new one. The fault strikes in between, when there are
// two members. A retry must complete the replacement, and a further retry must not repeat it.
func TestPartialReplacementHasUnknownOutcome(t *testing.T) {
	for name, injectFault := range map[string]func(c *cluster, leader *member) error{
		"the new node is gone": func(*cluster, *member) error { return errPartitioned },
		"the leader is deposed": func(c *cluster, leader *member) error {
			c.isolate(leader)
			time.Sleep(3 * raftnet.DefaultTuning().ElectionTimeout)
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				directory := &joining{}
				c := openClusterWith(t, 3, func(cfg *raftnet.Config) { cfg.Members = directory })
				defer c.close()
				leader := c.leader()
				lost, survivor := c.others(leader)[0], c.others(leader)[1]
				running := lease.MemberChange{Action: lease.MemberReplace, ID: string(survivor.id)}
				directory.reach = func() error { return nil }
				require.ErrorContains(t, leader.ChangeMember(t.Context(), running), "still running")

				c.isolate(lost)
				directory.reach = func() error {
					if len(leader.Members()) == 3 { // the old member is not removed yet
						return nil
					}
					return injectFault(c, leader)
				}
				replace := lease.MemberChange{Action: lease.MemberReplace, ID: string(lost.id)}
				directory.spoil = func(n *peer.PendingNode) { n.Incarnation = "other" }
				require.ErrorContains(t, leader.ChangeMember(t.Context(), replace), "a different node responded")
				directory.spoil = func(n *peer.PendingNode) { n.EntryVersion = 0 }
				require.ErrorContains(t, leader.ChangeMember(t.Context(), replace), "upgrade its binary")
				directory.spoil = nil

				err := leader.ChangeMember(t.Context(), replace)
				assert.ErrorIs(t, err, lease.ErrOutcomeUnknown)
				assert.NotErrorIs(t, err, lease.ErrUnavailable)
				assert.NotErrorAs(t, err, new(*lease.MemberError), "the change must not count as rejected")
				if got := survivor.Members(); len(got) != 2 {
					t.Fatalf("the members are %v, want two", got)
				}

				// Without the fault, a retry adds the new member.
				directory.reach = func() error { return nil }
				c.heal()
				c.isolate(lost)
				leader = c.leader()
				assert.NoError(t, leader.ChangeMember(t.Context(), replace))
				assert.Len(t, leader.Members(), 3)

				// A further retry must not even look for the new node.
				directory.reach = func() error {
					t.Error("the new member, which is still listed as pending, is being replaced with itself")
					return nil
				}
				_ = leader.ChangeMember(t.Context(), replace) // rejected until the new member responds
			})
		})
	}
}

func TestTransferToHungVoterIsRejectedPromptly(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, _ *cluster, l *member, followers []*member) {
		resume := followers[0].log.hang()
		defer resume()
		time.Sleep(4 * time.Second) // the follower reports this time as its write latency
		began := time.Now()
		err := l.ChangeMember(t.Context(), lease.MemberChange{Action: lease.MemberTransfer, ID: string(followers[0].id)})
		require.ErrorAs(t, err, new(*lease.MemberError))
		require.LessOrEqual(t, time.Since(began), time.Second)
	})
}

func TestTransferSucceedsInUniformlySlowCluster(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		c.setRoundTrip(600*time.Millisecond, c.members...)
		slowDisks(time.Second, c.members...)
		defer slowDisks(0, c.members...)
		c.write(8 * time.Second)
		require.NoError(t, l.ChangeMember(t.Context(), lease.MemberChange{Action: lease.MemberTransfer, ID: string(followers[1].id)}))
	})
}

// withLearners runs test on a cluster of five, in which followers[0] and followers[1] vote, and the others do not.
func withLearners(t *testing.T, test func(t *testing.T, c *cluster, l *member, followers []*member)) {
	withIdleCluster(t, 5, func(t *testing.T, c *cluster, l *member, followers []*member) {
		for _, learner := range followers[2:] {
			require.NoError(t, raftnet.Raft(l.Node).DemoteVoter(learner.id, 0, 0).Error())
		}
		test(t, c, l, followers)
	})
}

// The leader reaches only the learners. Together they are three of five members, but no quorum. All operations start
// before the leader notices that.
func TestLearnersDoNotFormAQuorum(t *testing.T) {
	withLearners(t, func(t *testing.T, c *cluster, l *member, followers []*member) {
		c.isolate(followers[0])
		c.isolate(followers[1])
		var wg sync.WaitGroup
		wg.Go(func() { assert.ErrorIs(t, l.ConfirmLeadership(t.Context()), lease.ErrUnavailable, "read") })
		wg.Go(func() {
			alreadyDone := lease.MemberChange{Action: lease.MemberPromote, ID: string(l.id)}
			assert.ErrorIs(t, l.ChangeMember(t.Context(), alreadyDone), lease.ErrUnavailable, "member change")
		})
		wg.Go(func() {
			_, err := l.ChangeSettings(t.Context(), map[string]uint64{"max-keys": 5000})
			assert.ErrorIs(t, err, lease.ErrOutcomeUnknown, "the entry with the settings may still be committed")
		})
		wg.Wait()
	})
}

func TestMemberChangeCountsOnlyVotersThatStoreEntries(t *testing.T) {
	withLearners(t, func(t *testing.T, c *cluster, l *member, followers []*member) {
		change := func(action lease.MemberAction, m *member) error {
			return l.ChangeMember(t.Context(), lease.MemberChange{Action: action, ID: string(m.id)})
		}
		c.isolate(followers[0]) // so without followers[1], one of two voters would be left
		require.ErrorContains(t, change(lease.MemberRemove, followers[1]), "would lose quorum")
		require.ErrorContains(t, change(lease.MemberDemote, followers[1]), "would lose quorum")
		require.ErrorContains(t, change(lease.MemberTransfer, followers[2]), "is a learner")

		// The learner is up to date and responds to heartbeats, but cannot store another entry.
		resume := followers[2].log.hang()
		defer resume()
		require.ErrorAs(t, change(lease.MemberPromote, followers[2]), new(*lease.MemberError))
	})
}

// The member is still a voter when the promotion arrives, but no longer when it returns.
func TestMemberChangeIsNotDoneWhileItsOppositeCommits(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		c.setRoundTrip(20*time.Millisecond, c.members...)
		demotion := raftnet.Raft(l.Node).DemoteVoter(followers[0].id, 0, 0)
		synctest.Wait()
		err := l.ChangeMember(t.Context(), lease.MemberChange{Action: lease.MemberPromote, ID: string(followers[0].id)})
		require.ErrorContains(t, err, "changed concurrently")
		require.NoError(t, demotion.Error())
	})
}

// A new voter would raise the quorum, in which a lost voter still counts.
func TestMemberAddIsRejectedWhileAVoterIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		directory := &joining{reach: func() error { return nil }}
		c := openClusterWith(t, 5, func(cfg *raftnet.Config) { cfg.Members = directory })
		defer c.close()
		leader := c.leader()
		change := func(action lease.MemberAction, id string) error {
			return leader.ChangeMember(t.Context(), lease.MemberChange{Action: action, ID: id})
		}
		pending := func(id string) {
			directory.spoil = func(n *peer.PendingNode) {
				if n.ID == "n0" {
					n.ID, n.PeerAddr = id, id
				} else {
					n.ID = "unrelated"
				}
			}
		}
		lost := c.others(leader)[:2]
		c.isolate(lost[0])
		c.isolate(lost[1])
		first, second := string(lost[0].id), string(lost[1].id)

		pending("new")
		err := change(lease.MemberAdd, "new")
		require.ErrorAs(t, err, new(*lease.MemberError))
		require.Len(t, leader.Members(), 5)

		pending(first)
		require.NoError(t, change(lease.MemberReplace, first), "with two voters lost")
		require.NoError(t, change(lease.MemberAdd, first), "a retry for a learner")

		pending("new")
		require.ErrorContains(t, change(lease.MemberAdd, "new"), "leasenode member remove "+second)
		require.NoError(t, change(lease.MemberRemove, second))
		require.NoError(t, change(lease.MemberAdd, "new"), "with only a learner down")

		// A partitioned leader must not advise the removal of a healthy voter.
		pending("another")
		c.isolate(leader)
		require.ErrorIs(t, change(lease.MemberAdd, "another"), lease.ErrUnavailable)
	})
}
