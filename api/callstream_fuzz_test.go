package api_test

import (
	"context"
	"fmt"
	"maps"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/lease"
)

// FuzzCallBatch checks that each call of any decodable batch gets exactly one reply, and that the
// stream stays open.
func FuzzCallBatch(f *testing.F) {
	key := "k"
	request, _ := proto.Marshal(&leasepb.RenewRequest{Key: key, Owner: key, Epoch: 1, TtlMs: 1000})
	for _, seed := range []*streampb.CallBatch{
		{},
		{Calls: []*streampb.Call{{Id: 1, Method: streampb.Method_METHOD_RENEW, Request: request}, {Id: 1, Cancel: true}, {Id: 1, Method: streampb.Method_METHOD_GET, Request: request}}},
		{Calls: []*streampb.Call{{Method: streampb.Method_METHOD_ACQUIRE, TimeoutMs: -1, Request: request}, {Method: 99, TimeoutMs: 1}, {Id: 1<<64 - 1, Method: streampb.Method_METHOD_RELEASE, Request: []byte{0xff}}}},
	} {
		data, err := proto.Marshal(seed)
		require.NoError(f, err)
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var message streampb.CallBatch
		if proto.Unmarshal(data, &message) != nil {
			t.Skip()
		}
		synctest.Test(t, func(t *testing.T) {
			n := startLeader(t)
			n.locked(func() {
				n.wait = func(context.Context, protocol.Poll) (lease.Result, error) {
					return lease.Result{}, lease.ErrUnavailable
				}
				n.releaseTo = func(context.Context, protocol.Mutation, string) (lease.Result, error) {
					return lease.Result{}, lease.ErrUnavailable
				}
			})
			if err := repliesToEach(openCallStream(t, n), &message); err != nil {
				t.Error(err)
			}
		})
	})
}

// repliesToEach sends message and one more call, and validates the replies.
func repliesToEach(stream streampb.CallStreamService_StreamClient, message *streampb.CallBatch) error {
	followUp := &streampb.Call{Id: 12345, Method: streampb.Method_METHOD_GET}
	for _, m := range []*streampb.CallBatch{message, {Calls: []*streampb.Call{followUp}}} {
		if err := stream.Send(m); err != nil {
			return err
		}
	}
	missingReplies := map[uint64]int{followUp.GetId(): 1}
	left := 1
	for _, call := range message.GetCalls() {
		if !call.GetCancel() {
			missingReplies[call.GetId()]++
			left++
		}
	}
	for left > 0 {
		got, err := stream.Recv()
		if err != nil {
			return fmt.Errorf("no reply to %d calls: %w", left, err)
		}
		for _, reply := range got.GetReplies() {
			missingReplies[reply.GetId()]--
			left--
			if (len(reply.GetStatus()) > 0) == (len(reply.GetResponse()) > 0) {
				return fmt.Errorf("neither a response nor a failure, or both: %v", reply)
			}
		}
	}
	maps.DeleteFunc(missingReplies, func(_ uint64, n int) bool { return n == 0 })
	if len(missingReplies) > 0 {
		return fmt.Errorf("calls without a reply, or with too many, by id: %v", missingReplies)
	}
	return nil
}
