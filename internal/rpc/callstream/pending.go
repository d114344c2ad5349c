package callstream

import (
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/internal/rpc/streampb"
)

// pending is a call on a client's [stream] that awaits its reply. It first waits in the stream's send queue.
type pending struct {
	deadline time.Time // zero for none; when the call is sent, the time that is left goes into message.TimeoutMs
	message  streampb.Call

	// The mutex of the stream guards these two fields.
	sent      bool // the call was handed to gRPC
	withdrawn bool // the call has ended before it was sent, so the send queue skips it

	// done is closed when the call completes. The fields below are then immutable.
	done  chan struct{}
	reply *streampb.Reply
	err   error // set instead of reply
}

// result decodes the reply of a completed call into response, or returns the call's error.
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
