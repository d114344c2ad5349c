package main

import (
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

// blockItems is how many items a [listing] prints at a time. It counts items and not pages, so that a short table is
// aligned even if a filter has picked its rows from many pages.
const blockItems = lease.MaxPageSize

// listing prints a result of any size with little memory: as a table, or as one line of JSON. Call add for each item,
// and then end or abort.
type listing struct {
	app    *app
	field  string   // the name of the array in JSON
	header []string // of the table
	empty  string   // replaces a table without rows

	count   int             // of the items so far
	printed bool            // some of them have been written
	text    strings.Builder // what is still to be written
	rows    [][]string      // that are not yet in text
	widths  []int           // of the columns so far
}

func (l *listing) isJSON() bool { return l.app.output.value == "json" }

// add adds an item, as v with -o json, or else as the result of row.
func (l *listing) add(v any, row func() []string) error {
	if l.isJSON() {
		if err := l.addJSON(v); err != nil {
			return err
		}
	} else {
		l.rows = append(l.rows, row())
	}
	l.count++
	if l.count%blockItems == 0 {
		return l.flush("")
	}
	return nil
}

func (l *listing) addJSON(v any) error {
	var line strings.Builder
	if err := writeJSON(&line, v); err != nil {
		return err
	}
	if l.count == 0 {
		fmt.Fprintf(&l.text, "{%q:[", l.field)
	} else {
		l.text.WriteByte(',')
	}
	l.text.WriteString(strings.TrimSuffix(line.String(), "\n"))
	return nil
}

// end completes the output.
func (l *listing) end() error {
	switch {
	case l.isJSON() && l.count == 0:
		return l.flush(fmt.Sprintf("{%q:[]}\n", l.field))
	case l.isJSON():
		return l.flush("]}\n")
	case l.count == 0:
		return l.flush(quote.Escape(l.empty) + "\n")
	default:
		return l.flush("")
	}
}

// endAtLimit completes an output that --limit has truncated. It needs at least one item.
func (l *listing) endAtLimit() error {
	if l.isJSON() {
		return l.flush(`],"more":true}` + "\n")
	}
	return l.flush(fmt.Sprintf("output truncated by --limit %d\n", l.count))
}

// abort returns cause. If it is too late to print nothing, it marks the output as incomplete. JSON stays unclosed, so
// that a parser fails even in a pipeline that ignores the exit code.
func (l *listing) abort(cause error) error {
	switch {
	case l.printed && l.isJSON():
		_ = l.flush("\n")
	case l.printed:
		_ = l.flush("output truncated by an error\n")
	}
	return cause
}

// flush writes the pending items, and then suffix.
func (l *listing) flush(suffix string) error {
	if len(l.rows) > 0 {
		l.text.WriteString(quote.Escape(l.formatRows()))
		l.rows = nil
	}
	l.text.WriteString(suffix)
	_, err := io.WriteString(l.app.stdout, l.text.String())
	l.text.Reset()
	l.printed = true
	if err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	return nil
}

// formatRows aligns the pending rows. A column is at least as wide as in the earlier blocks.
func (l *listing) formatRows() string {
	if l.widths == nil {
		l.widths = make([]int, len(l.header))
	}
	first := l.header
	if l.printed { // a blank row, which is not printed, carries the widths over
		first = nil
		for _, width := range l.widths {
			first = append(first, strings.Repeat(" ", width))
		}
	}
	rows := append([][]string{first}, l.rows...)
	for _, row := range rows {
		for i, cell := range row {
			l.widths[i] = max(l.widths[i], utf8.RuneCountInString(cell))
		}
	}

	var table strings.Builder
	writeColumns(&table, rows)
	if !l.printed {
		return table.String()
	}
	_, rest, _ := strings.Cut(table.String(), "\n")
	return rest
}
