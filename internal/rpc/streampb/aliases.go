package streampb

import "github.com/leasenode/leasenode/api/leasepb"

type (
	Method                               = leasepb.Method
	CallBatch                            = leasepb.CallBatch
	Call                                 = leasepb.Call
	ReplyBatch                           = leasepb.ReplyBatch
	Reply                                = leasepb.Reply
	CallStreamServiceClient              = leasepb.CallStreamServiceClient
	CallStreamService_StreamClient       = leasepb.CallStreamService_StreamClient
	CallStreamServiceServer              = leasepb.CallStreamServiceServer
	UnimplementedCallStreamServiceServer = leasepb.UnimplementedCallStreamServiceServer
	UnsafeCallStreamServiceServer        = leasepb.UnsafeCallStreamServiceServer
	CallStreamService_StreamServer       = leasepb.CallStreamService_StreamServer
)

const (
	Method_METHOD_UNSPECIFIED               = leasepb.Method_METHOD_UNSPECIFIED
	Method_METHOD_ACQUIRE                   = leasepb.Method_METHOD_ACQUIRE
	Method_METHOD_RENEW                     = leasepb.Method_METHOD_RENEW
	Method_METHOD_RELEASE                   = leasepb.Method_METHOD_RELEASE
	Method_METHOD_FORGET                    = leasepb.Method_METHOD_FORGET
	Method_METHOD_GET                       = leasepb.Method_METHOD_GET
	Method_METHOD_OPEN_SESSION              = leasepb.Method_METHOD_OPEN_SESSION
	Method_METHOD_RENEW_SESSION             = leasepb.Method_METHOD_RENEW_SESSION
	CallStreamService_Stream_FullMethodName = leasepb.CallStreamService_Stream_FullMethodName
)

var (
	NewCallStreamServiceClient      = leasepb.NewCallStreamServiceClient
	RegisterCallStreamServiceServer = leasepb.RegisterCallStreamServiceServer
	Method_name                     = leasepb.Method_name
	Method_value                    = leasepb.Method_value
	CallStreamService_ServiceDesc   = leasepb.CallStreamService_ServiceDesc
)
