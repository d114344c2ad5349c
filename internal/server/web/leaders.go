package web

import (
	"context"
	"encoding/json"
	"net/http"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol/roster"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// leaders responds with the keys that the replicas of a service lead, by owner. It is for the web UI of the same
// release, and not a part of the API.
func (h *Handler) leaders(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	store := callerStore{calls: h.calls, request: r, header: w.Header()}
	members, _, err := roster.List(r.Context(), store, r.URL.Query().Get("service"))
	if err != nil {
		writeFailure(w, r, err)
		return
	}
	leaders, err := roster.Leaders(r.Context(), store, members)
	if err != nil {
		writeFailure(w, r, err)
		return
	}
	w.Header().Set("Content-Type", jsonType)
	_ = json.NewEncoder(w).Encode(leaders) // fails only if the client is gone
}

// callerStore reads leases with the permissions and limits of the sender of request.
type callerStore struct {
	calls   Calls
	request *http.Request
	header  http.Header // of the response
}

// Get implements [roster.Reader].
func (s callerStore) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	var response leasepb.Result
	if err := s.read(ctx, leasepb.LeaseService_Get_FullMethodName, wire.GetToProto(req), &response); err != nil {
		return lease.Result{}, err
	}
	return wire.ResultFromProto(&response)
}

// List implements [roster.Reader].
func (s callerStore) List(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
	request, err := wire.ListToProto(req)
	if err != nil {
		return lease.ListPage{}, err
	}
	var response leasepb.ListResponse
	if err := s.read(ctx, leasepb.LeaseService_List_FullMethodName, request, &response); err != nil {
		return lease.ListPage{}, err
	}
	return wire.ListPageFromProto(&response)
}

// read ends each call before the next, or a long listing would wait for the memory of its own earlier pages.
func (s callerStore) read(ctx context.Context, method string, request, response any) error {
	ctx, end := s.calls.Begin(s.request.WithContext(ctx), s.header)
	defer end()
	return wire.FromCall(s.calls.Invoke(ctx, method, request, response), wire.Reads)
}
