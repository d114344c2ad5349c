package main

import "github.com/leasenode/leasenode/bench/internal/measure"

// bound says how much more a column may have at the end of a run than at the beginning.
type bound struct {
	// column is its name, title what it is called in the verdict.
	column, title string
	// growth is the part of the earlier value, and slack the amount on top of it, that
	// may come.
	growth, slack float64
}

// verdict is what a run says of one column.
type verdict struct {
	bound
	// early and late are medians: of a window behind the warm-up, and of the last of the
	// same length.
	early, late float64
	flat        bool
}

// judge compares, for each bound, the median of the rows from the part warm of all on with
// that of the last rows, each over the part window. What falls is flat, too. A column
// that is missing or a run of too few rows is not.
func (s series) judge(bounds []bound, warm, window float64) []verdict {
	n := len(s.rows)
	from, length := int(warm*float64(n)), int(window*float64(n))
	var all []verdict
	for _, b := range bounds {
		v := verdict{bound: b}
		if column := s.column(b.column); column != nil && length > 0 && from+length <= n-length {
			v.early, v.late = measure.Median(column[from:from+length]), measure.Median(column[n-length:])
			v.flat = v.late <= v.early*(1+b.growth)+b.slack
		}
		all = append(all, v)
	}
	return all
}
