package workload

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// This file parses what a holder process prints. A report is one of these lines; see package [reporter]:
//
//	wrote EPOCH
//	held EPOCH FROM UNTIL KEY
//	released EPOCH AT KEY
//	fenced EPOCH AT KEY
//	wrote EPOCH SEQ AT accepted|rejected KEY

const (
	accepted = "accepted"
	rejected = "rejected"
)

// Line is a parsed protocol line.
type Line struct {
	Verb  string // held, released, fenced, wrote
	Grant reporter.Grant
	// Span is set for "held", and At for the other verbs.
	Span reporter.Span
	At   time.Duration
	// Seq and Accepted are set for "wrote". Seq is 0 if the line has "-".
	Seq      int
	Accepted bool
	// EpochOnly is set for "wrote EPOCH". The caller of [Scan] must supply the key and At.
	EpochOnly bool
}

// errNotReport means that a line is a program's ordinary output.
var errNotReport = errors.New("not a report")

// ErrNoEpoch means that a program has reported a write without a valid epoch, as if it had no lease.
var ErrNoEpoch = errors.New("a write must have the epoch of its lease")

// Scan calls take for each report, and copies all other lines to log, until in ends or fails. An unterminated last
// line, which a killed process may leave, is no report. The error quotes a line that only begins like one: the last
// with [ErrNoEpoch], or else the first.
func Scan(in io.Reader, log io.Writer, take func(Line)) (invalid error) {
	reader := bufio.NewReader(in)
	for {
		text, err := reader.ReadString('\n')
		if err != nil {
			_, _ = io.WriteString(log, text)
			return invalid
		}
		text = strings.TrimRight(text, "\r\n")
		line, err := parse(text)
		if err == nil {
			take(line)
			continue
		}
		_, _ = fmt.Fprintln(log, text)
		if errors.Is(err, ErrNoEpoch) || (invalid == nil && !errors.Is(err, errNotReport)) {
			invalid = fmt.Errorf("%q: %w", text, err)
		}
	}
}

func parse(text string) (Line, error) {
	verb, rest, _ := strings.Cut(text, " ")
	line := Line{Verb: verb}
	p := parser{rest: rest}
	switch verb {
	case "held":
		line.Grant.Epoch = p.number("EPOCH")
		line.Span.From = p.timestamp("FROM")
		line.Span.Until = p.timestamp("UNTIL")
	case "released", "fenced":
		line.Grant.Epoch = p.number("EPOCH")
		line.At = p.timestamp("AT")
	case "wrote":
		line.Grant.Epoch = p.number("EPOCH")
		if p.rest == "" && p.err != nil {
			return line, fmt.Errorf("%w: %w", ErrNoEpoch, p.err)
		}
		if p.rest == "" {
			line.EpochOnly = true
			return line, nil
		}
		line.Seq = p.sequence()
		line.At = p.timestamp("AT")
		line.Accepted = p.decision()
	default:
		return line, errNotReport
	}

	line.Grant.Key = p.rest
	if p.err == nil && p.rest == "" {
		p.err = errors.New("KEY is missing")
	}
	return line, p.err
}

// parser takes words from the front of a line. It keeps the first error, so that the caller checks only once.
type parser struct {
	rest string
	err  error
}

func (p *parser) word() (word string) {
	word, p.rest, _ = strings.Cut(p.rest, " ")
	return word
}

func (p *parser) fail(name, word, want string) {
	if p.err == nil {
		p.err = fmt.Errorf("%s is %q, want %s", name, word, want)
	}
}

func (p *parser) number(name string) uint64 {
	word := p.word()
	n, err := strconv.ParseUint(word, 10, 64)
	if err != nil || n == 0 {
		p.fail(name, word, "a positive integer")
	}
	return n
}

func (p *parser) timestamp(name string) time.Duration {
	word := p.word()
	n, err := strconv.ParseInt(word, 10, 64)
	if err != nil || n < 0 {
		p.fail(name, word, "nanoseconds")
	}
	return time.Duration(n)
}

func (p *parser) sequence() int {
	word := p.word()
	if word == "-" {
		return 0
	}
	n, err := strconv.Atoi(word)
	if err != nil || n < 1 {
		p.fail("SEQ", word, "a positive integer or -")
	}
	return n
}

func (p *parser) decision() bool {
	word := p.word()
	if word != accepted && word != rejected {
		p.fail("the decision", word, "accepted or rejected")
	}
	return word == accepted
}
