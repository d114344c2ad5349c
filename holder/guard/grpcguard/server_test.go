package grpcguard_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/fileguard"
	"github.com/leasenode/leasenode/holder/guard/grpcguard"
	"github.com/leasenode/leasenode/holder/guard/guardtest"
	"github.com/leasenode/leasenode/lease"
)

// data is the state that all instances of the service share.
type data struct {
	values      sync.Map // by key
	beforeWrite sync.Map // hooks, by request ID
}

const putMethod, getMethod = "/test.Data/Put", "/test.Data/Get"

func (d *data) put(_ context.Context, request any) (any, error) {
	fields := request.(*structpb.Struct).GetFields()
	if beforeWrite, ok := d.beforeWrite.Load(fields["between"].GetStringValue()); ok {
		beforeWrite.(func())()
	}
	d.values.Store(fields["key"].GetStringValue(), fields["value"].GetStringValue())
	return &structpb.Struct{}, nil
}

func (d *data) get(_ context.Context, request any) (any, error) {
	value, _ := d.values.LoadOrStore(request.(*structpb.Struct).GetFields()["key"].GetStringValue(), "")
	return structpb.NewStruct(map[string]any{"value": value})
}

// method describes a unary method whose messages are structs, as generated code does.
func method(name string, serve grpc.UnaryHandler) grpc.MethodDesc {
	return grpc.MethodDesc{MethodName: name, Handler: func(service any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
		var request structpb.Struct
		if err := decode(&request); err != nil {
			return nil, err
		}
		return intercept(ctx, &request, &grpc.UnaryServerInfo{Server: service, FullMethod: "/test.Data/" + name}, serve)
	}}
}

func keyOf(method string, request any) string {
	if method == getMethod {
		return ""
	}
	return request.(*structpb.Struct).GetFields()["key"].GetStringValue()
}

// instance is an instance of the service, and a client of it.
type instance struct {
	data   *data
	server *grpc.Server
	served *sync.WaitGroup
	conn   *grpc.ClientConn
}

func newInstance(d *data, s grpcguard.Server) (*instance, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	i := &instance{data: d, server: grpc.NewServer(grpc.UnaryInterceptor(s.Unary)), served: &sync.WaitGroup{}}
	i.server.RegisterService(&grpc.ServiceDesc{ServiceName: "test.Data", HandlerType: (*any)(nil), Methods: []grpc.MethodDesc{method("Put", d.put), method("Get", d.get)}}, d)
	i.served.Go(func() { _ = i.server.Serve(listener) })
	i.conn, err = grpc.NewClient(listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	return i, err
}

func (i *instance) Write(ctx context.Context, w guardtest.Write) error {
	if err := w.Token.Validate(); err != nil {
		return err
	}
	id := fmt.Sprintf("%p", &w)
	i.data.beforeWrite.Store(id, w.BeforeWrite)
	defer i.data.beforeWrite.Delete(id)
	_, err := i.call(grpcguard.WithToken(ctx, w.Token), putMethod, map[string]any{"key": w.Token.Key, "value": w.Value, "between": id})
	return grpcguard.ErrorOf(err)
}

func (i *instance) Read(ctx context.Context, key string) (string, error) {
	result, err := i.call(ctx, getMethod, map[string]any{"key": key})
	return result.GetFields()["value"].GetStringValue(), err
}

func (i *instance) call(ctx context.Context, method string, fields map[string]any) (*structpb.Struct, error) {
	request, err := structpb.NewStruct(fields)
	if err != nil {
		return nil, err
	}
	var response structpb.Struct
	return &response, i.conn.Invoke(ctx, method, request, &response)
}

func (i *instance) Close() error {
	err := i.conn.Close()
	i.server.Stop()
	i.served.Wait()
	return err
}

func TestConformance(t *testing.T) {
	d, dir := &data{}, filepath.Join(t.TempDir(), "guard")
	subject := guardtest.Subject{Open: func(context.Context) (guardtest.Resource, error) {
		g, err := fileguard.Open(dir)
		if err != nil {
			return nil, err
		}
		return newInstance(d, grpcguard.Server{Guard: g, KeyOf: keyOf})
	}}
	for _, failure := range guardtest.Run(t.Context(), subject) {
		t.Errorf("%s: %v", failure.Check, failure.Err)
	}
}

func TestCallWithoutValidTokenIsRejected(t *testing.T) {
	d := &data{}
	i, err := newInstance(d, grpcguard.Server{Guard: guardtest.NewMemory(), KeyOf: keyOf})
	require.NoError(t, err)
	defer i.Close()
	const key, epoch = grpcguard.KeyMetadata, grpcguard.EpochMetadata
	for _, c := range []struct {
		metadata []string
		code     codes.Code
		want     string
	}{
		{[]string{epoch, "3"}, codes.InvalidArgument, key},
		{[]string{key, "orders/7", key, "orders/7", epoch, "3"}, codes.InvalidArgument, key},
		{[]string{key, "orders/8", epoch, "3"}, codes.InvalidArgument, `"orders/7"`},
		{[]string{key, "orders/7"}, codes.InvalidArgument, epoch},
		{[]string{key, "orders/7", epoch, "x"}, codes.InvalidArgument, epoch},
		{[]string{key, "orders/7", epoch, "0"}, codes.InvalidArgument, "epoch"},
		{[]string{key, "orders/7", epoch, "3"}, codes.OK, ""},
		{[]string{key, "orders/7", epoch, "2"}, codes.FailedPrecondition, "new owner"},
	} {
		d.values.Store("orders/7", "before")
		ctx := metadata.AppendToOutgoingContext(t.Context(), c.metadata...)
		_, err := i.call(ctx, putMethod, map[string]any{"key": "orders/7", "value": "after"})
		value, _ := d.values.Load("orders/7")
		if status.Code(err) != c.code || c.want != "" && !strings.Contains(err.Error(), c.want) || (value == "after") != (c.code == codes.OK) {
			t.Errorf("Put with %q = %v, value %v, want %v with %q and a write only on success", c.metadata, err, value, c.code, c.want)
		}
	}
}

func TestWithTokenReplacesTokenAndKeepsMetadata(t *testing.T) {
	ctx := metadata.AppendToOutgoingContext(t.Context(), "other", "a")
	first := grpcguard.WithToken(ctx, guard.Token{Key: "a", Epoch: 1})
	second := grpcguard.WithToken(first, guard.Token{Key: "b", Epoch: lease.MaxEpoch})
	for ctx, want := range map[context.Context]guard.Token{first: {Key: "a", Epoch: 1}, second: {Key: "b", Epoch: lease.MaxEpoch}} {
		md, _ := metadata.FromOutgoingContext(ctx)
		got, err := grpcguard.TokenOf(metadata.NewIncomingContext(t.Context(), md))
		if got != want || err != nil || len(md.Get("other")) != 1 {
			t.Errorf("TokenOf = %+v, %v with metadata %v, want %+v and the other metadata intact", got, err, md, want)
		}
	}
}

// failingGuard is a guard that cannot check tokens.
type failingGuard struct{}

func (failingGuard) Do(context.Context, guard.Token, func(context.Context) error) error {
	return errors.New("open /secret: permission denied")
}

// The cause is logged, but not sent to the client.
func TestFailingGuardIsLogged(t *testing.T) {
	var log strings.Builder
	d := &data{}
	i, err := newInstance(d, grpcguard.Server{Guard: failingGuard{}, KeyOf: keyOf, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	require.NoError(t, err)
	err = i.Write(t.Context(), guardtest.Write{Token: guard.Token{Key: "a", Epoch: 1}, Value: "after"})
	if _, written := d.values.Load("a"); written || status.Code(err) != codes.Unavailable || strings.Contains(err.Error(), "secret") {
		t.Errorf("Write: written = %v, error = %v, want no write and Unavailable without the cause", written, err)
	}
	assert.NoError(t, i.Close())
	if !strings.Contains(log.String(), "secret") {
		t.Errorf("log = %s, want the cause", &log)
	}
}

// A client must not mistake other errors for a stale token.
func TestErrorOfPreservesOtherErrors(t *testing.T) {
	appErr := status.Error(codes.FailedPrecondition, "the account is closed")
	if err := grpcguard.ErrorOf(appErr); !errors.Is(err, appErr) {
		t.Errorf("ErrorOf = %v, want %v", err, appErr)
	}
	assert.NoError(t, grpcguard.ErrorOf(nil))
}
