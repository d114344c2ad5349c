package callstream

import (
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
)

// pending is a call that awaits its reply.
type pending struct {
	deadline time.Time // zero for none; it becomes a timeout when the call is sent
	message  leasepb.Call

	// The mutex of its stream guards these.
	sent      bool // it was handed to gRPC
	withdrawn bool // it has ended before that

	// done is closed when the call completes. The fields below are then immutable.
	done  chan struct{}
	reply *leasepb.Reply
	err   error // set instead of reply
}

// result returns the result of a call that has ended.
func (p *pending) result(response proto.Message) error {
	switch {
	case p.err != nil:
		return p.err
	case len(p.reply.GetStatus()) > 0:
		var failed spb.Status
		if err := proto.Unmarshal(p.reply.GetStatus(), &failed); err != nil {
			return status.Errorf(codes.Internal, "decode reply status: %v", err)
		}
		if failed.GetCode() == int32(codes.OK) {
			return status.Error(codes.Internal, "the reply has an error status without a code")
		}
		return status.ErrorProto(&failed)
	}
	if err := proto.Unmarshal(p.reply.GetResponse(), response); err != nil {
		return status.Errorf(codes.Internal, "decode response: %v", err)
	}
	return nil
}
