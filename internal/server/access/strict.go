package access

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/leasenode/leasenode/internal/base/setting"
)

// line is a line number in the policy file. [decodeStrict] sets an exported struct field of this
// type to the line on which the struct's mapping begins.
type line int

// errorf returns an error that names the line.
func (l line) errorf(format string, args ...any) error {
	return fmt.Errorf("line %d: %w", l, fmt.Errorf(format, args...))
}

// decodeStrict decodes one YAML document into the struct that target points to. It rejects
// everything with which a file could mean something other than it appears to: null and empty
// values, unknown and duplicate fields, aliases, merge keys, tags and further documents.
// An empty string, slice or pointer in target therefore means that the field was omitted.
func decodeStrict(text []byte, target any) error {
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	var root, next yaml.Node
	err := decoder.Decode(&root)
	if errors.Is(err, io.EOF) {
		return nil
	}
	if err != nil {
		return err
	}

	err = decoder.Decode(&next) // must find the end of the text
	if err == nil {
		return line(next.Line).errorf(`the policy must be one YAML document: remove "---"`)
	}
	if !errors.Is(err, io.EOF) {
		return err
	}
	return decodeNode(root.Content[0], reflect.ValueOf(target).Elem(), "the policy")
}

// decodeNode decodes n into v. name describes the value in error messages.
func decodeNode(n *yaml.Node, v reflect.Value, name string) error {
	if err := checkExplicit(n, name); err != nil {
		return err
	}
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return decodeNode(n, v.Elem(), name)
	case reflect.Struct:
		return decodeMapping(n, v, name)
	case reflect.Slice:
		return decodeList(n, v, name)
	case reflect.String:
		if n.Kind != yaml.ScalarNode {
			return line(n.Line).errorf("%s must be a string: put it in quotes", name)
		}
		v.SetString(n.Value)
		return nil
	default:
		// A number. The YAML library would decode 0.5 into an integer as 0, so reject that first.
		if unpadded := setting.Unpadded(n.Value); unpadded != n.Value && n.Style == 0 {
			n = &yaml.Node{Kind: n.Kind, Value: unpadded, Line: n.Line}
		}
		fraction := n.ShortTag() == "!!float" && !v.CanFloat()
		if fraction || n.Decode(v.Addr().Interface()) != nil {
			return line(n.Line).errorf("%s is not a valid %s", name, v.Type())
		}
		return nil
	}
}

// checkExplicit returns an error unless n has a value that is written out where n is.
func checkExplicit(n *yaml.Node, name string) error {
	at := line(n.Line)
	isBlank := len(n.Content) == 0 && strings.TrimSpace(n.Value) == "" // such as [], {} or ""
	switch {
	case n.Kind == yaml.AliasNode || n.Anchor != "" || n.ShortTag() == "!!merge":
		return at.errorf("anchors, aliases and merge keys are not supported: write the value out")
	case n.Style&yaml.TaggedStyle != 0:
		return at.errorf("the YAML tag %q is not supported", n.Tag)
	case n.ShortTag() == "!!null" || isBlank:
		return at.errorf("%s is empty", name)
	}
	return nil
}

func decodeList(n *yaml.Node, v reflect.Value, name string) error {
	if n.Kind != yaml.SequenceNode {
		return line(n.Line).errorf("%s must be a list", name)
	}
	for i, item := range n.Content {
		v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem())))
		if err := decodeNode(item, v.Index(i), "an item of "+name); err != nil {
			return err
		}
	}
	return nil
}

// decodeMapping decodes n into the struct v, whose fields it finds by their yaml tags.
func decodeMapping(n *yaml.Node, v reflect.Value, name string) error {
	var names []string
	fields := map[string]reflect.Value{}
	for i := range v.NumField() {
		if field := v.Type().Field(i); field.Type == reflect.TypeFor[line]() {
			v.Field(i).SetInt(int64(n.Line))
		} else if tag := field.Tag.Get("yaml"); tag != "" {
			names = append(names, tag)
			fields[tag] = v.Field(i)
		}
	}

	if n.Kind != yaml.MappingNode {
		return line(n.Line).errorf("%s must be a mapping with the fields %v", name, names)
	}
	seen := map[string]int{}                       // the line of each field so far
	for pair := range slices.Chunk(n.Content, 2) { // keys and values alternate
		key := pair[0]
		value := pair[1]
		if err := checkExplicit(key, "a field name"); err != nil {
			return err
		}

		field, known := fields[key.Value]
		if !known {
			return line(key.Line).errorf("the field %q is unknown: it must be one of %v", key.Value, names)
		}

		if first, duplicate := seen[key.Value]; duplicate {
			return line(key.Line).errorf("%q is already set on line %d", key.Value, first)
		}
		seen[key.Value] = key.Line
		if err := decodeNode(value, field, `"`+key.Value+`"`); err != nil {
			return err
		}
	}
	return nil
}
