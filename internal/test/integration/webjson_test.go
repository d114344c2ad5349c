package integration_test

import (
	"fmt"
	"strconv"
	"strings"
)

// fields are those of a request. Texts are written as they are, valid or not, which encoding/json
// would not do.
type fields map[string]any

func (f fields) json() string {
	var text strings.Builder
	writeRaw(&text, f)
	return text.String()
}

func writeRaw(text *strings.Builder, value any) {
	each := func(open, end string, items func(item func(string, any))) {
		text.WriteString(open)
		first := true
		items(func(name string, v any) {
			if !first {
				text.WriteByte(',')
			}
			first = false
			if open == "{" {
				writeRaw(text, name)
				text.WriteByte(':')
			}
			writeRaw(text, v)
		})
		text.WriteString(end)
	}
	switch v := value.(type) {
	case fields:
		each("{", "}", func(item func(string, any)) {
			for name, inner := range v {
				item(name, inner)
			}
		})
	case map[string]string:
		each("{", "}", func(item func(string, any)) {
			for name, inner := range v {
				item(name, inner)
			}
		})
	case []fields:
		each("[", "]", func(item func(string, any)) {
			for _, inner := range v {
				item("", inner)
			}
		})
	case string:
		text.WriteByte('"')
		for _, b := range []byte(v) {
			if b < ' ' || b == '"' || b == '\\' {
				fmt.Fprintf(text, `\u%04x`, b)
			} else {
				text.WriteByte(b)
			}
		}
		text.WriteByte('"')
	case uint64:
		text.WriteString(`"` + strconv.FormatUint(v, 10) + `"`)
	default:
		fmt.Fprint(text, v)
	}
}
