package wire

import (
	"cmp"
	"fmt"
	"unicode/utf8"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// GetToProto converts r.
func GetToProto(r lease.GetRequest) *leasepb.GetRequest {
	return &leasepb.GetRequest{Key: r.Key, Stale: r.Consistency == lease.Stale}
}

// GetFromProto is the inverse of [GetToProto]. It returns an [*lease.InvalidError] for an
// invalid request.
func GetFromProto(p *leasepb.GetRequest) (lease.GetRequest, error) {
	r := lease.GetRequest{Key: p.GetKey(), Consistency: consistencyOf(p)}
	return r, protocol.ValidateKey(r.Key)
}

// ListToProto converts r. It rejects a prefix, page size or token that protobuf cannot represent;
// the server validates the rest.
func ListToProto(r lease.ListRequest) (*leasepb.ListRequest, error) {
	if err := cmp.Or(protocol.ValidatePrefix(r.Prefix), checkPaging(r.PageSize, r.PageToken)); err != nil {
		return nil, err
	}
	return &leasepb.ListRequest{
		Prefix:    r.Prefix,
		HeldOnly:  r.Selection == lease.HeldOnly,
		Stale:     r.Consistency == lease.Stale,
		PageSize:  int32(r.PageSize),
		PageToken: r.PageToken,
	}, nil
}

// ListFromProto is the inverse of [ListToProto], with the default for a page size of 0. It
// returns an [*lease.InvalidError] for an invalid request, but does not check the page
// token.
func ListFromProto(p *leasepb.ListRequest) (lease.ListRequest, error) {
	r := lease.ListRequest{Prefix: p.GetPrefix(), Consistency: consistencyOf(p), PageToken: p.GetPageToken()}
	if p.GetHeldOnly() {
		r.Selection = lease.HeldOnly
	}
	if err := protocol.ValidatePrefix(r.Prefix); err != nil {
		return lease.ListRequest{}, err
	}
	var err error
	r.PageSize, err = protocol.PageSize(int(p.GetPageSize()))
	return r, err
}

// HistoryToProto converts r, as [ListToProto] does.
func HistoryToProto(r lease.HistoryRequest) (*leasepb.HistoryRequest, error) {
	if err := cmp.Or(protocol.ValidateHistory(r), checkPaging(r.PageSize, r.PageToken)); err != nil {
		return nil, err
	}
	return &leasepb.HistoryRequest{
		Key:       r.Key,
		Stale:     r.Consistency == lease.Stale,
		PageSize:  int32(r.PageSize),
		PageToken: r.PageToken,
		Prefix:    r.Prefix,
		FromIndex: r.FromIndex,
	}, nil
}

// HistoryFromProto is the inverse of [HistoryToProto]. Like [ListFromProto], it applies the default page size,
// and validates everything but the page token.
func HistoryFromProto(p *leasepb.HistoryRequest) (lease.HistoryRequest, error) {
	r := lease.HistoryRequest{
		Key:         p.GetKey(),
		Prefix:      p.GetPrefix(),
		FromIndex:   p.GetFromIndex(),
		Consistency: consistencyOf(p),
		PageToken:   p.GetPageToken(),
	}
	if err := protocol.ValidateHistory(r); err != nil {
		return lease.HistoryRequest{}, err
	}
	var err error
	r.PageSize, err = protocol.PageSize(int(p.GetPageSize()))
	return r, err
}

func checkPaging(size int, token string) error {
	if !utf8.ValidString(token) {
		return ErrPageToken(token)
	}
	_, err := protocol.PageSize(size)
	return err
}

// ErrPageToken returns the error for a page token that is not from a page of the same
// request.
func ErrPageToken(token string) error {
	return &lease.InvalidError{
		Field:   "page_token",
		Problem: fmt.Sprintf("is %.80q", token),
		Limit:   "empty, or the next_page_token of the previous page of the same request",
	}
}

func consistencyOf(p interface{ GetStale() bool }) lease.Consistency {
	if p.GetStale() {
		return lease.Stale
	}
	return lease.Linearizable
}
