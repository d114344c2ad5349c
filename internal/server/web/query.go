package web

import (
	"fmt"
	"net/http"
	"net/url"
	"strconv"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/leasenode/leasenode/internal/server/webpb"
	"github.com/leasenode/leasenode/lease"
)

// queries holds the valid query parameters by method and path. The gateway would silently ignore a
// misspelled one.
type queries map[string]protoreflect.FieldDescriptors

func newQueries() queries {
	q := queries{}
	methods := webpb.File_internal_server_webpb_web_proto.Services().Get(0).Methods()
	for i := range methods.Len() {
		m := methods.Get(i)
		rule := proto.GetExtension(m.Options(), annotations.E_Http).(*annotations.HttpRule)
		if path := rule.GetGet(); path != "" {
			q["GET "+path] = m.Input().Fields()
		}
	}
	return q
}

// check returns an [*lease.InvalidError] if a query parameter is unknown, duplicated or of the
// wrong type.
func (q queries) check(r *http.Request) error {
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return &lease.InvalidError{Field: "URL", Problem: fmt.Sprintf("has a query that cannot be decoded (%v)", err), Limit: "percent-encoded"}
	}
	fields, takes := q[r.Method+" "+r.URL.Path]
	for name, values := range query {
		if !takes {
			return &lease.InvalidError{Field: name, Problem: "is in the URL", Limit: "in the body, which is a JSON object"}
		}
		field := fields.ByName(protoreflect.Name(name))
		if field == nil {
			return &lease.InvalidError{Field: name, Problem: "is unknown", Limit: "a parameter listed in /openapi.json for this request"}
		}
		if len(values) > 1 {
			return &lease.InvalidError{Field: name, Problem: fmt.Sprintf("is given %d times", len(values)), Limit: "given once"}
		}
		if limit := limitOf(field.Kind(), values[0]); limit != "" {
			return &lease.InvalidError{Field: name, Problem: fmt.Sprintf("is %.80q", values[0]), Limit: limit}
		}
	}
	return nil
}

// limitOf describes the valid values of kind, or returns "" if value is valid.
func limitOf(kind protoreflect.Kind, value string) string {
	switch kind {
	case protoreflect.BoolKind:
		if value != "true" && value != "false" {
			return "true or false"
		}
	case protoreflect.Uint64Kind:
		if _, err := strconv.ParseUint(value, 10, 64); err != nil {
			return "a non-negative integer"
		}
	case protoreflect.Int32Kind:
		if _, err := strconv.ParseInt(value, 10, 32); err != nil {
			return "an integer"
		}
	}
	return ""
}
