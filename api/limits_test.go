package api_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// pairs returns n attributes with the same value. Their names are name followed by a number, such as "n0".
func pairs(n int, name, value string) map[string]string {
	attributes := map[string]string{}
	for i := range n {
		attributes[fmt.Sprint(name, i)] = value
	}
	return attributes
}

// acquires has requests on both sides of every limit. field is the one that the node must reject, or empty for a valid
// request. Attribute bytes include the names, so "n0" adds 2 to the size of its value.
var acquires = map[string]struct {
	field string
	edit  func(*leasepb.AcquireRequest)
}{
	"plain":              {"", func(*leasepb.AcquireRequest) {}},
	"key of 512 bytes":   {"", func(r *leasepb.AcquireRequest) { r.Key = strings.Repeat("k", 512) }},
	"key of 513 bytes":   {"key", func(r *leasepb.AcquireRequest) { r.Key = strings.Repeat("k", 513) }},
	"no key":             {"key", func(r *leasepb.AcquireRequest) { r.Key = "" }},
	"NUL":                {"key", func(r *leasepb.AcquireRequest) { r.Key = "a\x00b" }},
	"control character":  {"key", func(r *leasepb.AcquireRequest) { r.Key = "a\u0085b" }},
	"owner of 256 bytes": {"", func(r *leasepb.AcquireRequest) { r.Owner = strings.Repeat("o", 256) }},
	"owner of 257 bytes": {"owner", func(r *leasepb.AcquireRequest) { r.Owner = strings.Repeat("o", 257) }},
	"no owner":           {"owner", func(r *leasepb.AcquireRequest) { r.Owner = "" }},
	"blank owner":        {"owner", func(r *leasepb.AcquireRequest) { r.Owner = " \u2003 " }},
	"ttl 100":            {"", func(r *leasepb.AcquireRequest) { r.TtlMs = 100 }},
	"ttl 99":             {"ttl", func(r *leasepb.AcquireRequest) { r.TtlMs = 99 }},
	"ttl 0":              {"ttl", func(r *leasepb.AcquireRequest) { r.TtlMs = 0 }},
	"ttl negative":       {"ttl", func(r *leasepb.AcquireRequest) { r.TtlMs = -1 }},
	"ttl 24 h":           {"", func(r *leasepb.AcquireRequest) { r.TtlMs = 86400000 }},
	"ttl 24 h and more":  {"ttl", func(r *leasepb.AcquireRequest) { r.TtlMs = 86400001 }},
	"ttl largest":        {"ttl", func(r *leasepb.AcquireRequest) { r.TtlMs = math.MaxInt32 }},
	"request id of 64":   {"", func(r *leasepb.AcquireRequest) { r.RequestId = strings.Repeat("r", 64) }},
	"request id of 65":   {"request_id", func(r *leasepb.AcquireRequest) { r.RequestId = strings.Repeat("r", 65) }},
	"32 attributes":      {"", func(r *leasepb.AcquireRequest) { r.Attributes = pairs(32, "n", "v") }},
	"33 attributes":      {"attributes", func(r *leasepb.AcquireRequest) { r.Attributes = pairs(33, "n", "v") }},
	"10,000 attributes":  {"attributes", func(r *leasepb.AcquireRequest) { r.Attributes = pairs(10_000, "n", "v") }},
	"4096 attribute bytes": {"", func(r *leasepb.AcquireRequest) {
		r.Attributes = pairs(1, "n", strings.Repeat("v", 4094))
	}},
	"4097 attribute bytes": {"attributes", func(r *leasepb.AcquireRequest) {
		r.Attributes = pairs(1, "n", strings.Repeat("v", 4095))
	}},
}

func TestAcquireLimits(t *testing.T) {
	for name, c := range acquires {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				leader := startLeader(t)
				leaderless := start(t, "n9") // validation needs no leader
				req := &leasepb.AcquireRequest{Key: "k", Owner: "o", TtlMs: 1000}
				c.edit(req)
				before := len(leader.proposed)
				_, err := leader.leases.Acquire(testContext(t), req)
				if c.field == "" {
					if err != nil {
						t.Fatalf("valid request was rejected: %v", err)
					}
					return
				}
				wantInvalid(t, err, c.field)
				if len(leader.proposed) != before {
					t.Error("invalid request was proposed")
				}
				_, err = leaderless.leases.Acquire(testContext(t), req)
				wantInvalid(t, err, c.field)
			})
		})
	}
}

func TestRequestLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		ctx := testContext(t)
		key := "k"
		for name, c := range map[string]struct {
			field string
			call  func() error
		}{
			"renew epoch 0": {"epoch", func() error {
				return errOf(n.leases.Renew(ctx, &leasepb.RenewRequest{Key: key, Owner: key, TtlMs: 1000}))
			}},
			"renew epoch 2^63": {"epoch", func() error {
				return errOf(n.leases.Renew(ctx, &leasepb.RenewRequest{Key: key, Owner: key, Epoch: 1 << 63, TtlMs: 1000}))
			}},
			"renew largest epoch": {"", func() error {
				return errOf(n.leases.Renew(ctx, &leasepb.RenewRequest{Key: key, Owner: key, Epoch: 1<<63 - 1, TtlMs: 1000}))
			}},
			"release epoch 0": {"epoch", func() error {
				return errOf(n.leases.Release(ctx, &leasepb.ReleaseRequest{Key: key, Owner: key}))
			}},
			"release to a blank": {"to", func() error {
				return errOf(n.leases.Release(ctx, &leasepb.ReleaseRequest{Key: key, Owner: key, Epoch: 1, To: " "}))
			}},
			"release to 257 bytes": {"to", func() error {
				return errOf(n.leases.Release(ctx, &leasepb.ReleaseRequest{Key: key, Owner: key, Epoch: 1, To: strings.Repeat("o", 257)}))
			}},
			"forget blank owner": {"owner", func() error {
				return errOf(n.leases.Forget(ctx, &leasepb.ForgetRequest{Key: key, Owner: "\t", Epoch: 1}))
			}},
			"1000 renewals": {"", func() error {
				return errOf(n.leases.BatchRenew(ctx, &leasepb.BatchRenewRequest{Renewals: manyRenewals(1000)}))
			}},
			"1001 renewals": {"renewals", func() error {
				return errOf(n.leases.BatchRenew(ctx, &leasepb.BatchRenewRequest{Renewals: manyRenewals(1001)}))
			}},
			"1000 releases": {"", func() error {
				return errOf(n.leases.BatchRelease(ctx, &leasepb.BatchReleaseRequest{Releases: manyReleases(1000)}))
			}},
			"1001 releases": {"releases", func() error {
				return errOf(n.leases.BatchRelease(ctx, &leasepb.BatchReleaseRequest{Releases: manyReleases(1001)}))
			}},
			"get no key": {"key", func() error { return errOf(n.leases.Get(ctx, &leasepb.GetRequest{})) }},
			"list prefix of 512": {"", func() error {
				return errOf(n.leases.List(ctx, &leasepb.ListRequest{Prefix: strings.Repeat("k", 512)}))
			}},
			"list prefix of 513": {"prefix", func() error {
				return errOf(n.leases.List(ctx, &leasepb.ListRequest{Prefix: strings.Repeat("k", 513)}))
			}},
			"list 1000": {"", func() error {
				return errOf(n.leases.List(ctx, &leasepb.ListRequest{PageSize: 1000}))
			}},
			"list 1001": {"page_size", func() error {
				return errOf(n.leases.List(ctx, &leasepb.ListRequest{PageSize: 1001}))
			}},
			"list -1": {"page_size", func() error {
				return errOf(n.leases.List(ctx, &leasepb.ListRequest{PageSize: -1}))
			}},
			"list token": {"page_token", func() error {
				return errOf(n.leases.List(ctx, &leasepb.ListRequest{PageToken: "garbage"}))
			}},
			"history key": {"key", func() error {
				return errOf(n.leases.History(ctx, &leasepb.HistoryRequest{Key: "\x00"}))
			}},
			"history token": {"page_token", func() error {
				return errOf(n.leases.History(ctx, &leasepb.HistoryRequest{PageToken: "AQ"}))
			}},
			"history oversized token": {"page_token", func() error {
				return errOf(n.leases.History(ctx, &leasepb.HistoryRequest{PageToken: strings.Repeat("A", 1<<19)}))
			}},
		} {
			err := c.call()
			if c.field == "" {
				if err != nil {
					t.Errorf("%s: valid request was rejected: %v", name, err)
				}
				continue
			}
			t.Log(name)
			wantInvalid(t, err, c.field)
		}
	})
}

func errOf[T any](_ T, err error) error { return err }

func manyRenewals(n int) []*leasepb.RenewRequest {
	list := make([]*leasepb.RenewRequest, n)
	for i := range list {
		list[i] = renewal("k")
	}
	return list
}

func manyReleases(n int) []*leasepb.ReleaseRequest {
	releases := make([]*leasepb.ReleaseRequest, n)
	for i := range releases {
		releases[i] = &leasepb.ReleaseRequest{Key: "k", Owner: "o", Epoch: 1}
	}
	return releases
}

// wantInvalid checks that err rejects the named field, and states its limit.
func wantInvalid(t *testing.T, err error, field string) {
	t.Helper()
	var invalid *lease.InvalidError
	if !errors.As(wire.FromCall(err, wire.Mutates), &invalid) || invalid.Field != field || invalid.Limit == "" || status.Code(err) != codes.InvalidArgument {
		t.Errorf("got %v, want an InvalidError for %s with its limit", err, field)
	}
}

// Encoding adds 4 bytes to the key, so the first request is exactly at the limit. It is decoded, and fails only
// for its key. The others are too large to be read.
func TestOversizedRequestIsRejectedWithReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		for _, size := range []int{wire.MaxRequestBytes - 4, wire.MaxRequestBytes - 3, 3 * wire.MaxRequestBytes / 2} {
			raw, err := proto.Marshal(&leasepb.GetRequest{Key: strings.Repeat("k", size)})
			require.NoError(t, err)
			var result []byte
			err = n.public.Invoke(testContext(t), leasepb.LeaseService_Get_FullMethodName, raw, &result, grpc.ForceCodec(rawCodec{}))
			if len(raw) <= wire.MaxRequestBytes {
				wantInvalid(t, err, "key")
				continue
			}
			wantCode(t, err, wire.Mutates, lease.CodeExhausted)
			if status.Code(err) != codes.ResourceExhausted {
				t.Errorf("Get of %d bytes = %v, want ResourceExhausted", size, err)
			}
		}
	})
}

// rawCodec sends bytes unmodified.
type rawCodec struct{}

func (rawCodec) Marshal(v any) ([]byte, error) { return v.([]byte), nil }
func (rawCodec) Unmarshal([]byte, any) error   { return nil }
func (rawCodec) Name() string                  { return "proto" }

var _ encoding.Codec = rawCodec{}

func TestMalformedRequestIsInvalid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		for name, raw := range map[string][]byte{
			"truncated field": {0x0a, 0x7f},
			"noise":           []byte("\xff\xff\xff\xff"),
		} {
			var result []byte
			err := n.public.Invoke(testContext(t), leasepb.LeaseService_List_FullMethodName, raw, &result, grpc.ForceCodec(rawCodec{}))
			t.Log(name)
			wantInvalid(t, err, "request")
		}
		if got := requestCount(t, n, "LeaseService/List", "INVALID"); got != 2 {
			t.Errorf("counted %v requests, want 2", got)
		}
	})
}

// Protobuf refuses to encode invalid UTF-8. So each request has the placeholder "???", which is replaced by
// three bytes of invalid UTF-8 after encoding.
func TestInvalidUTF8NamesTheField(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		for field, c := range map[string]struct {
			method  string
			request proto.Message
		}{
			"key":        {leasepb.LeaseService_BatchRenew_FullMethodName, &leasepb.BatchRenewRequest{Renewals: []*leasepb.RenewRequest{renewal("k"), renewal("???")}}},
			"owner":      {leasepb.LeaseService_Acquire_FullMethodName, &leasepb.AcquireRequest{Key: "k", Owner: "???"}},
			"attributes": {leasepb.LeaseService_Acquire_FullMethodName, &leasepb.AcquireRequest{Attributes: map[string]string{"???": "v"}}},
			"prefix":     {leasepb.LeaseService_List_FullMethodName, &leasepb.ListRequest{Prefix: "???"}},
			"page_token": {leasepb.LeaseService_List_FullMethodName, &leasepb.ListRequest{PageToken: "???"}},
		} {
			raw := []byte(strings.Replace(string(encoded(t, c.request)), "???", "a\xffb", 1))
			wantInvalid(t, n.public.Invoke(testContext(t), c.method, raw, new([]byte), grpc.ForceCodec(rawCodec{})), field)
		}
	})
}

func TestCanceledCallIsNotProposed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startLeader(t)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := n.leases.Renew(ctx, renewal("k"))
		if got := wire.FromCall(err, wire.Mutates); !errors.Is(got, lease.ErrUnavailable) || !errors.Is(got, context.Canceled) {
			t.Errorf("canceled Renew = %v, want ErrUnavailable and Canceled", got)
		}
		if len(n.proposed) != 0 {
			t.Error("canceled call was proposed")
		}
	})
}
