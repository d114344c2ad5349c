package api_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
)

// These tests begin requests and never finish them. A node must check the token before it reads a request, and must
// limit the memory and the time that an unfinished request can take.

// unfetchedKeys is a JWT verifier that has no keys yet.
type unfetchedKeys struct{}

func (unfetchedKeys) Verify(string, [sha256.Size]byte) (string, error) {
	return "", lease.ErrUnavailable
}

// tokenPolicy treats tokens as follows:
//
//	"bob"         may hold and evict, at one request per second
//	"eve"         is valid, but no rule names her, so she is forbidden
//	any JWT       is unavailable, because the issuer's keys have not been fetched
//	anything else is unauthenticated
func tokenPolicy(t *testing.T) *access.Control {
	t.Helper()
	policy, err := access.Parse(fmt.Appendf(nil, `
rules: [{identities: [bob], permissions: [hold, evict], keys: ['*']}]
quotas: [{identities: [bob], requests_per_second: 1}]
tokens: [{identity: bob, sha256: %x}, {identity: eve, sha256: %x}]`, sha256.Sum256([]byte("bob")), sha256.Sum256([]byte("eve"))))
	require.NoError(t, err)
	return access.NewControl(policy.WithVerifier(unfetchedKeys{}))
}

func startWithTokens(t *testing.T) *bubbleNode {
	return startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
		f.access, f.callBudget = tokenPolicy(t), 16<<20
	})
}

// frameClient sends unfinished requests, which a gRPC client cannot.
type frameClient struct {
	*http2.Framer
	io.Closer
	t     *testing.T
	token string
	next  uint32 // the next stream ID; those of a client are odd

	mu    sync.Mutex
	ended map[codes.Code]int // how many calls the server has ended with each code
}

func dialFrames(n *bubbleNode, token string) *frameClient {
	conn, err := n.listener.Dial()
	require.NoError(n.t, err)
	n.t.Cleanup(func() { _ = conn.Close() })
	c := &frameClient{
		Framer: http2.NewFramer(conn, conn),
		Closer: conn,
		t:      n.t,
		token:  token,
		next:   1,
		ended:  map[codes.Code]int{},
	}
	c.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	_, _ = io.WriteString(conn, http2.ClientPreface) // send reports a broken connection
	_ = c.WriteSettings()
	go c.readLoop()
	return c
}

func (c *frameClient) readLoop() {
	for frame, err := c.ReadFrame(); err == nil; frame, err = c.ReadFrame() {
		if headers, ok := frame.(*http2.MetaHeadersFrame); ok {
			for _, field := range headers.Fields {
				if code, _ := strconv.Atoi(field.Value); field.Name == "grpc-status" {
					c.mu.Lock()
					c.ended[codes.Code(code)]++
					c.mu.Unlock()
				}
			}
		}
	}
}

// send starts count calls of method with data, and ends none.
func (c *frameClient) send(count int, method string, data []byte) {
	var block bytes.Buffer
	for _, h := range [][2]string{
		{":method", "POST"},
		{":scheme", "http"},
		{":authority", "n1"},
		{":path", method},
		{"content-type", "application/grpc"},
		{"authorization", "Bearer " + c.token},
	} {
		_ = hpack.NewEncoder(&block).WriteField(hpack.HeaderField{Name: h[0], Value: h[1]})
	}
	for range count {
		_ = c.WriteHeaders(http2.HeadersFrameParam{StreamID: c.next, BlockFragment: block.Bytes(), EndHeaders: true})
		require.NoError(c.t, c.WriteData(c.next, false, data))
		c.next += 2
	}
}

// wantEnded checks the calls that have ended since the last check.
func (c *frameClient) wantEnded(what string, code codes.Code, count int) {
	c.t.Helper()
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if want := map[codes.Code]int{code: count}; !maps.Equal(c.ended, want) {
		c.t.Errorf("%s with token %q: calls ended with %v, want %v", what, c.token, c.ended, want)
	}
	clear(c.ended)
}

// messageHeader returns gRPC's prefix for a message of that size: a byte that is 0, or 1 for a compressed message, and
// four bytes of length.
func messageHeader(size uint32) []byte { return binary.BigEndian.AppendUint32([]byte{0}, size) }

// Each method is called with headers only. The node must reject the token without waiting for the request.
func TestDenialPrecedesTheBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWithTokens(t)
		services := n.server.GetServiceInfo()
		delete(services, healthpb.Health_ServiceDesc.ServiceName)
		for token, want := range map[string]codes.Code{
			"":             codes.Unauthenticated,
			"eve":          codes.PermissionDenied,
			"a.forged.jwt": codes.Unavailable,
		} {
			c := dialFrames(n, token)
			for name, service := range services {
				for _, m := range service.Methods {
					c.send(1, "/"+name+"/"+m.Name, nil)
					c.wantEnded(m.Name, want, 1)
				}
			}
		}
		// All three tokens made the same calls. The metric counts the unverifiable JWT as UNAUTHENTICATED, like "".
		counted := requestsByCode(t, n.testNode)
		if len(counted) != 2 || counted["FORBIDDEN"] == 0 || counted["UNAUTHENTICATED"] != 2*counted["FORBIDDEN"] {
			t.Errorf("counted %v, want a third as FORBIDDEN and the rest as UNAUTHENTICATED", counted)
		}
	})
}

func requestsByCode(t *testing.T, n *testNode) map[string]float64 {
	t.Helper()
	families, err := n.registry.Gather()
	require.NoError(t, err)
	counted := map[string]float64{}
	for _, family := range families {
		for _, m := range family.GetMetric() {
			if family.GetName() == "leasenode_requests_total" {
				counted[m.GetLabel()[0].GetValue()] += m.GetCounter().GetValue()
			}
		}
	}
	return counted
}

// Each case starts one more call than the node admits, and finishes none. Exactly one must be rejected.
//
// The call budget limits the memory of requests in progress. It admits four requests of 1 MiB:
//
//	16 MiB   the budget
//	12 MiB   the three quarters of it that are for calls other than renewals
//	9.6 MiB  the four fifths of those that one client can use; each request counts twice its size
//
// Health checks need no token, but are limited to 1,024 bytes.
//
// The node reads a request's size through internal methods of gRPC (see messageReader), so this test also fails if a
// new version of gRPC drops them.
func TestUnfinishedRequestsAreLimited(t *testing.T) {
	const acquire, check = leasepb.LeaseService_Acquire_FullMethodName, healthpb.Health_Check_FullMethodName
	for name, test := range map[string]struct {
		token, method string
		data          []byte
		admitted      int
		want          codes.Code
	}{
		"unary": {
			token:    "bob",
			method:   acquire,
			data:     messageHeader(1 << 20),
			admitted: 4,
			want:     codes.ResourceExhausted,
		},
		"watch": {
			token:    "bob",
			method:   leasepb.LeaseService_Watch_FullMethodName,
			data:     messageHeader(1 << 20),
			admitted: 4,
			want:     codes.ResourceExhausted,
		},
		"reflection": {
			token:    "bob",
			method:   "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
			admitted: 8, // the limit of such streams on one connection
			want:     codes.ResourceExhausted,
		},
		"too large": {
			token:    "bob",
			method:   acquire,
			data:     messageHeader(1<<32 - 1),
			admitted: 0,
			want:     codes.ResourceExhausted,
		},
		"compressed": {
			token:    "bob",
			method:   acquire,
			data:     []byte{1, 0, 0, 0, 1},
			admitted: 0,
			want:     codes.InvalidArgument,
		},
		"second message": {
			token:    "bob",
			method:   acquire,
			data:     append(messageHeader(0), 0),
			admitted: 0,
			want:     codes.InvalidArgument,
		},
		"large health": {
			token:    "",
			method:   check,
			data:     messageHeader(1025),
			admitted: 0,
			want:     codes.InvalidArgument,
		},
		"large health watch": {
			token:    "",
			method:   healthpb.Health_Watch_FullMethodName,
			data:     messageHeader(1025),
			admitted: 0,
			want:     codes.InvalidArgument,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startWithTokens(t)
				c := dialFrames(n, test.token)
				c.send(test.admitted+1, test.method, test.data)
				c.wantEnded(name, test.want, 1)
				_ = c.Close()
				n.server.Stop()
				if used := gauge(t, n.testNode, "leasenode_call_bytes"); used != 0 {
					t.Errorf("%.0f bytes are reserved after the connection closed, want 0", used)
				}
			})
		})
	}
}

// A renewal announces 1 MiB and never sends it. The test waits 31.5 s, just beyond the default timeout.
func TestUnfinishedRequestTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWithTokens(t)
		c := dialFrames(n, "bob")
		defer c.Close()
		c.send(1, leasepb.LeaseService_Renew_FullMethodName, messageHeader(1<<20))
		for range 7 {
			time.Sleep(4500 * time.Millisecond)
			c.send(1, healthpb.Health_Check_FullMethodName, nil) // keeps the connection alive
		}
		c.wantEnded("renew", codes.DeadlineExceeded, 1)
		if used := gauge(t, n.testNode, "leasenode_call_bytes"); used != 0 {
			t.Errorf("%.0f bytes are reserved after the timeout, want 0", used)
		}
	})
}
