package address

import "strings"

// ListFlag is the value of a flag that takes a list, as [Items] reads it, and can be repeated. It implements Value and
// SliceValue of package pflag, whose own lists are one line of CSV.
type ListFlag struct {
	items *[]string
	given bool // the default has been replaced
}

// NewListFlag returns a value that stores its items in *items, starting with defaults.
func NewListFlag(items *[]string, defaults ...string) *ListFlag {
	*items = defaults
	return &ListFlag{items: items}
}

// Set adds the items of list. The first call replaces the default.
func (f *ListFlag) Set(list string) error {
	if !f.given {
		*f.items, f.given = nil, true
	}
	return f.Append(list)
}

// Append adds the items of list.
func (f *ListFlag) Append(list string) error {
	*f.items = append(*f.items, Items(list)...)
	return nil
}

// Replace replaces all items.
func (f *ListFlag) Replace(lists []string) error {
	*f.items = Items(lists...)
	return nil
}

// GetSlice returns the items.
func (f *ListFlag) GetSlice() []string { return *f.items }

// String returns the items, separated by commas.
func (f *ListFlag) String() string { return strings.Join(*f.items, ",") }

// Type returns the name that pflag has for a list of strings.
func (*ListFlag) Type() string { return "stringSlice" }
