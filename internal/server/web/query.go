package web

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"

	"github.com/leasenode/leasenode/lease"
)

// queries holds the valid query parameters by method and path. The gateway would silently ignore a
// misspelled one.
type queries map[string][]parameter

// parameter is a query parameter in the OpenAPI document.
type parameter struct {
	Name   string
	Schema struct{ Type, Format string }
}

// newQueries reads the parameters of each GET route from the embedded OpenAPI document. Other routes take their
// input from the body.
func newQueries() (queries, error) {
	var document struct {
		Paths map[string]map[string]struct{ Parameters []parameter }
	}
	if err := json.Unmarshal(openAPI, &document); err != nil {
		return nil, fmt.Errorf("decode the OpenAPI document: %w", err)
	}
	q := queries{}
	for path, operations := range document.Paths {
		if get, ok := operations["get"]; ok {
			q["GET "+path] = get.Parameters
		}
	}
	return q, nil
}

// check returns an [*lease.InvalidError] if a query parameter is unknown, duplicated or of the
// wrong type.
func (q queries) check(r *http.Request) error {
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return &lease.InvalidError{
			Field:   "URL",
			Problem: fmt.Sprintf("has a query that cannot be decoded (%v)", err),
			Limit:   "percent-encoded",
		}
	}

	parameters, takesQuery := q[r.Method+" "+r.URL.Path]
	for name, values := range query {
		if !takesQuery {
			return &lease.InvalidError{
				Field:   name,
				Problem: "is in the URL",
				Limit:   "in the body, which is a JSON object",
			}
		}

		i := slices.IndexFunc(parameters, func(p parameter) bool { return p.Name == name })
		if i < 0 {
			return &lease.InvalidError{
				Field:   name,
				Problem: "is unknown",
				Limit:   "a parameter listed in /openapi.json for this request",
			}
		}
		if len(values) > 1 {
			return &lease.InvalidError{
				Field:   name,
				Problem: fmt.Sprintf("is given %d times", len(values)),
				Limit:   "given once",
			}
		}

		if limit := violatedLimit(parameters[i], values[0]); limit != "" {
			return &lease.InvalidError{Field: name, Problem: fmt.Sprintf("is %.80q", values[0]), Limit: limit}
		}
	}
	return nil
}

// violatedLimit returns "" if value is valid for p. Otherwise it describes the valid values, for the Limit of
// an [lease.InvalidError].
func violatedLimit(p parameter, value string) string {
	switch cmp.Or(p.Schema.Format, p.Schema.Type) {
	case "boolean":
		if value != "true" && value != "false" {
			return "true or false"
		}
	case "uint64":
		if _, err := strconv.ParseUint(value, 10, 64); err != nil {
			return "a non-negative integer"
		}
	case "int32":
		if _, err := strconv.ParseInt(value, 10, 32); err != nil {
			return "an integer"
		}
	}
	return ""
}
