package web

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

const jsonType = "application/json"

// jsonCodec converts between protobuf messages and the API's JSON, for the gateway. It builds on protojson, and
// adds stable output, limits on the input, and errors that name the invalid field.
type jsonCodec struct{}

var _ runtime.Marshaler = jsonCodec{}

// ContentType implements [runtime.Marshaler].
func (jsonCodec) ContentType(any) string { return jsonType }

// Marshal implements [runtime.Marshaler]. It emits one line, including unset fields.
func (jsonCodec) Marshal(v any) ([]byte, error) {
	m, ok := v.(proto.Message)
	if !ok {
		return nil, fmt.Errorf("%T is not a protobuf message", v)
	}

	data, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(m)
	if err != nil {
		return nil, fmt.Errorf("encode response: %w", err)
	}

	var line bytes.Buffer
	line.Grow(len(data) + 1)
	if err := json.Compact(&line, data); err != nil { // protojson randomizes its white space
		return nil, fmt.Errorf("encode response: %w", err)
	}

	line.WriteByte('\n')
	if isASCII(line.Bytes()) {
		return line.Bytes(), nil
	}
	return []byte(quote.EscapeJSON(line.String())), nil // invisible characters could mislead a reader in a terminal
}

func isASCII(text []byte) bool {
	return !slices.ContainsFunc(text, func(b byte) bool { return b >= utf8.RuneSelf })
}

// NewEncoder implements [runtime.Marshaler].
func (c jsonCodec) NewEncoder(w io.Writer) runtime.Encoder {
	return runtime.EncoderFunc(func(v any) error {
		data, err := c.Marshal(v)
		if err == nil {
			_, err = w.Write(data)
		}
		return err
	})
}

// NewDecoder implements [runtime.Marshaler].
func (c jsonCodec) NewDecoder(r io.Reader) runtime.Decoder {
	return runtime.DecoderFunc(func(v any) error {
		data, err := io.ReadAll(r)
		if err != nil {
			return err
		}
		err = c.Unmarshal(data, v)
		// The gateway keeps only the text of err. Store the error itself in the request's body, where
		// [failureOf] finds it.
		if b, ok := r.(*body); ok {
			b.rejection = err
		}
		return err
	})
}

// Unmarshal implements [runtime.Marshaler]. Errors are [*lease.InvalidError].
func (jsonCodec) Unmarshal(data []byte, v any) error {
	if err := checkValues(data); err != nil {
		return err
	}
	m := v.(proto.Message)
	err := protojson.Unmarshal(data, m)
	if err == nil {
		return nil
	}

	// Decode the fields one at a time, to name the one that is at fault.
	var fields map[string]json.RawMessage
	if objectErr := json.Unmarshal(data, &fields); objectErr == nil {
		for _, name := range slices.Sorted(maps.Keys(fields)) {
			if err := unmarshalField(name, fields[name], m); err != nil {
				return err
			}
		}
	}

	return &lease.InvalidError{
		Field:   "request",
		Problem: "cannot be decoded: " + reasonOf(err),
		Limit:   "a JSON object as described in /openapi.json",
	}
}

// unmarshalField decodes one field of m's type, to attribute an error to it.
func unmarshalField(name string, value json.RawMessage, m proto.Message) error {
	fields := m.ProtoReflect().Descriptor().Fields()
	if fields.ByName(protoreflect.Name(name)) == nil {
		return &lease.InvalidError{
			Field:   name,
			Problem: "is unknown",
			Limit:   "a field listed in /openapi.json for this request",
		}
	}

	one, err := json.Marshal(map[string]json.RawMessage{name: value})
	if err == nil {
		err = protojson.Unmarshal(one, m.ProtoReflect().New().Interface())
	}
	if err != nil {
		return &lease.InvalidError{
			Field:   name,
			Problem: "cannot be decoded: " + reasonOf(err),
			Limit:   "as described in /openapi.json",
		}
	}
	return nil
}

// errorPrefix matches the start of a protojson error, such as "proto: (line 1:9): ". The library deliberately
// varies its first space between an ordinary and a non-breaking one.
var errorPrefix = regexp.MustCompile(`^proto:[ \x{a0}](syntax error )?\(line [0-9]+:[0-9]+\): `)

func reasonOf(err error) string { return errorPrefix.ReplaceAllString(err.Error(), "") }

const (
	// maxValues exceeds the number of JSON values in the largest valid batch. Without it, a small
	// request could decode to a million values.
	maxValues = 20000
	// maxExact is JavaScript's Number.MAX_SAFE_INTEGER.
	maxExact = 1<<53 - 1
)

// checkValues rejects JSON with too many values, or with a number so large that a JavaScript client may have
// rounded it. It scans the bytes without decoding them: outside strings, each comma and each opening bracket
// counts as one value.
func checkValues(data []byte) error {
	values := 0
	for at := 0; at < len(data); at++ {
		c := data[at]
		switch {
		case c == '"':
			at = closingQuote(data, at)
		case c == ',' || c == '{' || c == '[':
			values++
			if values > maxValues {
				return &lease.InvalidError{
					Field:   "request",
					Problem: "has too many values",
					Limit:   fmt.Sprintf("at most %d values", maxValues),
				}
			}
		case c >= '0' && c <= '9':
			end := at
			for end < len(data) && data[end] >= '0' && data[end] <= '9' {
				end++
			}
			digits := string(data[at:end])
			if n, err := strconv.ParseUint(digits, 10, 64); err != nil || n > maxExact {
				return &lease.InvalidError{
					Field:   "request",
					Problem: fmt.Sprintf("has the number %.40s, which may have been rounded", digits),
					Limit:   "at most 2^53 - 1, or a string of digits",
				}
			}
			at = end - 1 // the loop's at++ then moves past the number
		}
	}
	return nil
}

// closingQuote returns the index of the quote that ends the JSON string that begins at
// data[opening]. If there is none, it returns an index beyond data.
func closingQuote(data []byte, opening int) int {
	at := opening + 1
	for at < len(data) && data[at] != '"' {
		if data[at] == '\\' {
			at++ // skip the escaped character
		}
		at++
	}
	return at
}
