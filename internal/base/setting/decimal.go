package setting

import "regexp"

// Unpadded removes the leading zeros of an integer, with which pflag and YAML would read it as octal. ZooKeeper, for
// one, pads its sequence numbers. Any other text is returned as it is.
func Unpadded(number string) string {
	return regexp.MustCompile(`^([+-]?)0[0_]*([0-9][0-9_]*)$`).ReplaceAllString(number, "$1$2")
}

// Flag is the value of a pflag flag.
type Flag interface {
	String() string
	Set(text string) error
	Type() string
}

// Decimal returns f or, if that is an integer, a flag that sets it to the [Unpadded] text.
func Decimal(f Flag) Flag {
	switch f.Type() {
	case "int", "int64", "uint64":
		return decimal{f}
	}
	return f
}

type decimal struct{ Flag }

func (d decimal) Set(text string) error { return d.Flag.Set(Unpadded(text)) }
