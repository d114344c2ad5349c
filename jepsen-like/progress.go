package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
)

const (
	redrawEvery  = 250 * time.Millisecond // in a terminal
	lineEvery    = 10 * time.Second       // elsewhere
	defaultWidth = 80                     // if the terminal size is unknown
)

// progress prints a status line periodically. In a terminal, it redraws the line in place.
type progress struct {
	out      io.Writer
	length   time.Duration
	now      func() time.Duration
	counters *countingRecorder
	ledger   *workload.Ledger
}

func (p progress) loop(ctx context.Context) {
	every := lineEvery
	terminal, live := terminalOf(p.out)
	if live {
		every = redrawEvery
	}
	ticker := time.NewTicker(every)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			if live {
				fmt.Fprint(p.out, "\r\x1b[K")
			}
			return
		case <-ticker.C:
		}
		if live {
			fmt.Fprintf(p.out, "\r\x1b[K%s", cut(p.line(), widthOf(terminal)))
		} else {
			fmt.Fprintln(p.out, p.line())
		}
	}
}

func (p progress) line() string {
	counts, active := p.counters.now()
	left := max(0, p.length-p.now()).Round(time.Second)
	return fmt.Sprintf("%v left · %d operations (%s completed) · %d grants · %s",
		left, counts.ops, counts.share(), counts.grants+p.ledger.Grants(), activeText(active))
}

func activeText(active []history.Fault) string {
	if len(active) == 0 {
		return "no active faults"
	}
	var parts []string
	for _, f := range active {
		parts = append(parts, f.Kind+" "+strings.Join(f.Targets, ","))
	}
	return strings.Join(parts, " · ")
}

// cut truncates line to width characters.
func cut(line string, width int) string {
	runes := []rune(line)
	if len(runes) <= width {
		return line
	}
	return string(runes[:width-1]) + "…"
}

// terminalOf returns w as a file, and whether it is a terminal.
func terminalOf(w io.Writer) (*os.File, bool) {
	file, ok := w.(*os.File)
	if !ok {
		return nil, false
	}
	info, err := file.Stat()
	return file, err == nil && info.Mode()&os.ModeCharDevice != 0
}
