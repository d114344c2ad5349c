package report

import (
	"fmt"
	"slices"
	"strings"
)

// Section is the heading and the description of one experiment. Its table follows directly.
type Section struct{ Title, Text string }

// Markdown renders the section, with a heading of the given level.
func (s Section) Markdown(level int) string {
	text := "\n" + strings.Repeat("#", level) + " " + s.Title + "\n\n"
	if s.Text != "" {
		text += strings.TrimSpace(s.Text) + "\n\n"
	}
	return text
}

// Table is a Markdown table. It leaves out the columns that are empty in every row.
type Table struct {
	Columns []string
	rows    [][]string
}

// Add appends a row. If it has fewer cells than there are columns, the rest are empty.
func (t *Table) Add(cells ...any) {
	row := make([]string, len(t.Columns))
	for i, cell := range cells {
		row[i] = fmt.Sprint(cell)
	}
	t.rows = append(t.rows, row)
}

// Markdown renders the table, or nothing if it has no rows.
func (t *Table) Markdown() string {
	if len(t.rows) == 0 {
		return ""
	}
	var text strings.Builder
	text.WriteString(Header(t.inUse(t.Columns)...))
	for _, row := range t.rows {
		text.WriteString(Line(t.inUse(row)...))
	}
	return text.String()
}

// inUse returns the cells whose column is not empty.
func (t *Table) inUse(cells []string) (kept []any) {
	for i, cell := range cells {
		if slices.ContainsFunc(t.rows, func(row []string) bool { return row[i] != "" }) {
			kept = append(kept, cell)
		}
	}
	return kept
}

// GroupBy returns the items that have the same key together, in the order in which the keys first appear.
func GroupBy[T any, K comparable](items []T, key func(T) K) (groups [][]T) {
	index := map[K]int{}
	for _, item := range items {
		k := key(item)
		if _, ok := index[k]; !ok {
			index[k] = len(groups)
			groups = append(groups, nil)
		}
		groups[index[k]] = append(groups[index[k]], item)
	}
	return groups
}
