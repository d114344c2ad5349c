package callstream

import (
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// methodOf decides whether a call may share a call stream, one long-lived gRPC stream that carries many small calls. If
// so, it returns the stream's code for the gRPC method name, and the request as a message. It reports false for a call
// that must be an ordinary unary one: a large request, an acquire that waits, or any method that is not listed here.
func methodOf(name string, request any) (streampb.Method, proto.Message, bool) {
	m, ok := request.(proto.Message)
	if !ok || proto.Size(m) > wire.MaxStreamCallBytes {
		return 0, nil, false
	}

	switch name {
	case leasepb.LeaseService_Acquire_FullMethodName:
		r, ok := request.(*leasepb.AcquireRequest)
		return streampb.Method_METHOD_ACQUIRE, m, ok && r.GetWaitMs() == 0
	case leasepb.LeaseService_Renew_FullMethodName:
		return streampb.Method_METHOD_RENEW, m, true
	case leasepb.LeaseService_OpenSession_FullMethodName:
		return streampb.Method_METHOD_OPEN_SESSION, m, true
	case leasepb.LeaseService_RenewSession_FullMethodName:
		return streampb.Method_METHOD_RENEW_SESSION, m, true
	case leasepb.LeaseService_Release_FullMethodName:
		return streampb.Method_METHOD_RELEASE, m, true
	case leasepb.LeaseService_Forget_FullMethodName:
		return streampb.Method_METHOD_FORGET, m, true
	case leasepb.LeaseService_Get_FullMethodName:
		return streampb.Method_METHOD_GET, m, true
	}
	return 0, nil, false
}
