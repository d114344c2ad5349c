package api

import (
	"context"
	"fmt"
	"net/http"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

type gatewayCallKey struct{}

// gatewayCall is the state of one HTTP request.
type gatewayCall struct {
	conn            *clientConn
	metadata        metadata.MD // from the headers of the request
	responseHeaders http.Header
	// unread holds encoded responses, which count against the budgets until the HTTP response is
	// written.
	unread []mem.BufferSlice
}

func callOf(ctx context.Context) *gatewayCall {
	call, ok := ctx.Value(gatewayCallKey{}).(*gatewayCall)
	if !ok {
		panic("api: a call without Gateway.Begin")
	}
	return call
}

// context adds the metadata that a gRPC handler expects.
func (c *gatewayCall) context(ctx context.Context) context.Context {
	return metadata.NewIncomingContext(ctx, c.metadata)
}

// copyResult copies the result of a handler into response.
//
// The interceptors encode pages and large results, which then count against a budget until their buffers are freed.
// Package web needs a message, so such a result is decoded again, and its buffers are kept until the request ends.
func (c *gatewayCall) copyResult(response proto.Message, result any) error {
	encoded, isEncoded := result.(*sendbudget.Message)
	if !isEncoded {
		proto.Merge(response, result.(proto.Message))
		return nil
	}
	buffers := encoded.Buffers()
	c.unread = append(c.unread, buffers)
	return decodeBuffers(buffers, response)
}

// end stops counting the responses of c against the budgets.
func (c *gatewayCall) end() {
	for _, data := range c.unread {
		data.Free()
	}
}

func decodeBuffers(data mem.BufferSlice, into proto.Message) error {
	if err := proto.Unmarshal(data.Materialize(), into); err != nil {
		return fmt.Errorf("decode response: %w", err)
	}
	return nil
}

// callerOf describes the sender of r in the form that the interceptors expect.
func (g *Gateway) callerOf(conn *gatewayConn, r *http.Request) *clientConn {
	caller := &clientConn{
		Conn:      conn.owner.budget,
		responses: conn.responses,
		anonymous: conn.anonymous,
		owner:     conn.owner,
		limiters:  g.shared.limiters,
	}
	if r.TLS != nil {
		caller.identity = identityInHandshake(credentials.TLSInfo{State: *r.TLS})
		caller.uncertified = len(r.TLS.PeerCertificates) == 0
	}
	caller.client = clientName(caller.identity, conn.RemoteAddr())
	return caller
}

// metadataOf returns the headers of r that gRPC handlers need.
func metadataOf(r *http.Request) metadata.MD {
	md := metadata.MD{}
	for _, name := range []string{"authorization", "traceparent", wire.ClusterHeader} {
		if values := r.Header.Values(name); len(values) > 0 {
			md[name] = values
		}
	}
	return md
}

// fill copies a request that the HTTP API has already decoded into e. Like the codec, it first reserves memory, and
// sets e.err if there is none.
func (e *envelope) fill(request any) {
	message := request.(proto.Message)
	bytes := admission.CallBytes(proto.Size(message), admission.BatchSize(request))
	e.err = e.memory.Add(bytes)
	if e.err == nil {
		proto.Merge(e.request.(proto.Message), message)
	}
}
