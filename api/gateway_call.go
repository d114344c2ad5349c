package api

import (
	"context"
	"fmt"
	"net/http"

	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

type gatewayCallKey struct{}

// gatewayCall is the state of one HTTP request, which the [Gateway] serves by calling gRPC handlers in process.
type gatewayCall struct {
	caller          *clientConn // who has sent it
	metadata        metadata.MD // from the headers of the request
	responseHeaders http.Header
	// charged holds encoded responses, which count against the budgets until the HTTP response is
	// written.
	charged []mem.BufferSlice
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
// A small result is a protobuf message. A large one, such as a page of a listing, arrives already encoded for gRPC, in
// buffers that count against the node's memory budget until they are freed. It has to be decoded to become JSON. Its
// buffers are kept until the request ends, so that a client that reads the JSON slowly stays charged for it.
func (c *gatewayCall) copyResult(response proto.Message, result any) error {
	encoded, isEncoded := result.(*sendbudget.Message)
	if !isEncoded {
		proto.Merge(response, result.(proto.Message))
		return nil
	}
	buffers := encoded.Buffers()
	c.charged = append(c.charged, buffers)
	return decodeBuffers(buffers, response)
}

// end stops counting the responses of c against the budgets.
func (c *gatewayCall) end() {
	for _, data := range c.charged {
		data.Free()
	}
}

func decodeBuffers(data mem.BufferSlice, into proto.Message) error {
	if err := proto.Unmarshal(data.Materialize(), into); err != nil {
		return fmt.Errorf("decode response: %w", err)
	}
	return nil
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
