package api

import (
	"context"
	"errors"
	"slices"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// unaryMethod serves one unary method, whether a call arrives over gRPC, a call stream or HTTP.
//
// gRPC's generated handler decodes the request, and only then runs the interceptors. But a node must authenticate a
// call and reserve its memory before it reads the request, so unaryMethod wraps that handler.
type unaryMethod struct {
	node      *Config
	fullName  string
	service   any
	generated grpc.MethodHandler
}

// requestSource reads the request of a call into e.request. It returns only failures of the transport. If the request
// itself is unacceptable, it stores the reason in e.err.
type requestSource func(e *envelope) error

// unaryMethods returns the unary methods of service, by full name.
func (n Config) unaryMethods(desc *grpc.ServiceDesc, service any) map[string]unaryMethod {
	methods := map[string]unaryMethod{}
	for _, m := range desc.Methods {
		name := "/" + desc.ServiceName + "/" + m.MethodName
		methods[name] = unaryMethod{node: &n, fullName: name, service: service, generated: m.Handler}
	}
	return methods
}

// serve authenticates a call, reserves its memory, reads its request, and runs the interceptors and the method.
func (m unaryMethod) serve(
	ctx context.Context, readRequest requestSource, intercept grpc.UnaryServerInterceptor,
) (any, error) {
	ctx, err := m.node.authenticate(ctx)
	if err != nil {
		return nil, rejectUndecoded(ctx, intercept, m.fullName, err)
	}
	isRenewal := admission.IsRenewal(m.fullName)
	e := envelope{memory: m.node.Calls.NewReservation(ctx, isRenewal)}
	defer e.memory.Release()

	// The generated handler allocates an empty request, and calls this to fill it.
	decode := func(request any) error {
		e.request = request
		if err := readRequest(&e); err != nil {
			return err
		}
		return e.err
	}

	response, err := m.generated(m.service, ctx, decode, intercept)
	if e.err != nil { // the generated handler has returned without running the interceptors
		err = rejectUndecoded(ctx, intercept, m.fullName, e.err)
	}
	// A renewal that finds no memory is part of an overload by renewals, and must not count as other load.
	if isCallersFault(err) || (e.err != nil && !isRenewal) {
		m.node.Backend().CountRequest(ctx)
	}
	return response, err
}

// isCallersFault reports whether err rejects a call as over its quota, invalid, forbidden or meant for another cluster.
func isCallersFault(err error) bool {
	if err == nil {
		return false
	}
	err = wire.FromCall(err, wire.Reads)
	if exhausted, ok := errors.AsType[*lease.ExhaustedError](err); ok {
		return exhausted.Quota != ""
	}
	code := lease.CodeOf(err)
	return code == lease.CodeInvalid || code == lease.CodeForbidden || code == lease.CodeWrongCluster
}

// grpcHandler adapts m to a gRPC server. It reads requests with [codec.receive], which checks the size of a request
// before it is buffered.
func (m unaryMethod) grpcHandler(c codec) grpc.MethodHandler {
	return func(
		_ any, ctx context.Context, grpcDecode func(any) error, intercept grpc.UnaryServerInterceptor,
	) (any, error) {
		fromNetwork := func(e *envelope) error { return c.receive(ctx, e, grpcDecode) }
		return m.serve(ctx, fromNetwork, intercept)
	}
}

// register registers service with server.
func (n Config) register(server *grpc.Server, desc *grpc.ServiceDesc, service any) {
	c := newCodec()
	methods := n.unaryMethods(desc, service)
	handlerOf := func(_ grpc.MethodHandler, name string) grpc.MethodHandler { return methods[name].grpcHandler(c) }
	server.RegisterService(wrapMethods(desc, handlerOf), service)
}

// wrapMethods returns a copy of desc with its unary methods wrapped.
func wrapMethods(
	desc *grpc.ServiceDesc,
	wrap func(handle grpc.MethodHandler, method string) grpc.MethodHandler,
) *grpc.ServiceDesc {
	ours := *desc
	ours.Methods = slices.Clone(desc.Methods)
	for i := range ours.Methods {
		m := &ours.Methods[i]
		m.Handler = wrap(m.Handler, "/"+desc.ServiceName+"/"+m.MethodName)
	}
	return &ours
}

// rejectUndecoded rejects a call whose request was never decoded. It still runs the interceptors, with a nil request
// and a handler that only returns reason, so that they count the call and convert its error.
func rejectUndecoded(ctx context.Context, intercept grpc.UnaryServerInterceptor, method string, reason error) error {
	reject := func(context.Context, any) (any, error) { return nil, reason }
	_, err := intercept(ctx, nil, &grpc.UnaryServerInfo{FullMethod: method}, reject)
	return err
}
