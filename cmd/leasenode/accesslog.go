package main

import (
	"encoding/json/jsontext"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/base/logqueue"
)

// accessLogFlag is the value of --access-log.
type accessLogFlag struct {
	enabled bool
	minimum time.Duration
}

func (f *accessLogFlag) Type() string { return "off|all|duration" }

func (f *accessLogFlag) String() string {
	switch {
	case !f.enabled:
		return "off"
	case f.minimum == 0:
		return "all"
	default:
		return f.minimum.String()
	}
}

// Set implements [pflag.Value].
func (f *accessLogFlag) Set(s string) error {
	minimum, err := time.ParseDuration(s)
	if s != "off" && s != "all" && (err != nil || minimum <= 0) {
		return fmt.Errorf("%q must be off, all, or a positive duration such as 500ms; the log goes to standard error", s)
	}
	*f = accessLogFlag{enabled: s != "off", minimum: minimum}
	return nil
}

// accessLog formats requests as hclog formats the other lines. hclog itself is too slow for a line per request.
// It is safe for concurrent use.
type accessLog struct {
	lines  *logqueue.Batch
	isJSON bool
}

// write logs fields that are strings, numbers or booleans.
func (l accessLog) write(fields []slog.Attr) {
	line := make([]byte, 0, 512)
	if l.isJSON {
		line = append(line, `{"@level":"info","@message":"request","@module":"access","@timestamp":"`...)
		line = append(time.Now().AppendFormat(line, hclog.TimeFormatJSON), '"')
		for _, field := range fields {
			line = append(append(append(line, `,"`...), field.Key...), `":`...)
			line = l.appendValue(line, field.Value)
		}
		line = append(line, '}')
	} else {
		line = append(time.Now().AppendFormat(line, hclog.TimeFormat), " [INFO]  access: request:"...)
		for _, field := range fields {
			line = append(append(append(line, ' '), field.Key...), '=')
			line = l.appendValue(line, field.Value)
		}
	}
	_, _ = l.lines.Write(append(line, '\n'))
}

func (l accessLog) appendValue(line []byte, v slog.Value) []byte {
	switch kind := v.Kind(); {
	case kind == slog.KindFloat64:
		return strconv.AppendFloat(line, v.Float64(), 'f', -1, 64)
	case kind == slog.KindInt64:
		return strconv.AppendInt(line, v.Int64(), 10)
	case kind == slog.KindString && l.isJSON:
		line, _ = jsontext.AppendQuote(line, v.String()) // it replaces invalid UTF-8
		return line
	case strings.ContainsFunc(v.String(), func(c rune) bool { return c < '-' || c > '~' }):
		return strconv.AppendQuote(line, v.String())
	default:
		return append(line, v.String()...)
	}
}
