package group

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/golden"
	"github.com/leasenode/leasenode/lease"
)

func TestGoldenPriority(t *testing.T) {
	sender := New(Config{Report: func() Report { return Report{Priority: 7, Failing: true} }})
	require.JSONEq(t, `{"keys":0,"accepting":false,"priority":7,"failing":true}`, sender.takeAttributes()[reportAttribute])
}

// The file has the key of a member's lease, and then its attributes.
func TestGoldenMembershipLease(t *testing.T) {
	report := Report{Address: "http://a:80", Keys: 1, Accepting: true, Suspect: true, Draining: true, Status: "status"}
	sender := New(Config{Prefix: "group/", Report: func() Report { return report }})
	var received []Message
	receiver := New(Config{Prefix: "group/", Receive: func(m Message) { received = append(received, m) }})
	sender.name, receiver.name = "AAAAAAAAAA", "BBBBBBBBBB"
	messages := func(peer string) []Message {
		return []Message{
			{Peer: peer, Kind: "full", Key: "k", Limit: 2, Provisional: true, Urgent: true},
			{Peer: peer, Kind: "bare"},
		}
	}
	for _, m := range messages(receiver.name) {
		sender.Send(m)
	}

	record := lease.Record{Key: sender.key(), Owner: "a", Epoch: 3, Attributes: sender.takeAttributes()}
	text := fmt.Appendln(nil, record.Key)
	for _, name := range slices.Sorted(maps.Keys(record.Attributes)) {
		text = fmt.Appendln(text, name, record.Attributes[name])
	}
	golden.Equal(t, "lease.txt", text)

	require.True(t, receiver.isOtherMember(record.Key), "names have a fixed length")
	require.Len(t, New(Config{}).name, len(sender.name))
	receiver.applyEvent(lease.Event{Kind: lease.Acquired, Record: record})
	require.Equal(t, []Member{{Name: sender.name, Owner: "a", Report: report, Epoch: 3}}, receiver.Members())
	require.Equal(t, messages(sender.name), received)
}
