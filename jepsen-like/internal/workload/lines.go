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

// This file parses what a holder process prints. After the header, each line is one of:
//
//	held EPOCH FROM UNTIL KEY
//	released EPOCH AT KEY
//	fenced EPOCH AT KEY
//	wrote TOKEN SEQ AT accepted|rejected KEY

// firstLine is the header of the line protocol; see package [reporter].
const firstLine = "leasenode-workload 1"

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
}

// Scan calls take for each line until EOF. It stops at the first invalid line, and returns an error
// that quotes it. It ignores an unterminated last line, which a killed process may leave.
func Scan(in io.Reader, take func(Line)) error {
	reader := bufio.NewReader(in)
	for n := 1; ; n++ {
		text, err := reader.ReadString('\n')
		if errors.Is(err, io.EOF) {
			if n == 1 {
				return fmt.Errorf("no output, want the first line %q", firstLine)
			}
			return nil
		}
		if err != nil {
			return err
		}
		text = strings.TrimSuffix(text, "\n")
		switch {
		case n == 1 && text != firstLine:
			return fmt.Errorf("first line is %q, want %q", text, firstLine)
		case n == 1 || text == "" || strings.HasPrefix(text, "#"):
			continue
		}
		line, err := parse(text)
		if err != nil {
			return fmt.Errorf("line %d, %q: %w", n, text, err)
		}
		take(line)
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
		line.Grant.Epoch = p.number("TOKEN")
		line.Seq = p.sequence()
		line.At = p.timestamp("AT")
		line.Accepted = p.decision()
	default:
		return line, errors.New("must start with held, released, fenced or wrote")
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
