// Package quotetest finds unescaped characters in output, independently of package quote.
package quotetest

import (
	"strings"
	"unicode/utf8"
)

// Deceptive returns characters that are invisible or misleading in a terminal.
func Deceptive() []string {
	return []string{
		"\u202e", "\u202d", "\u2066", "\u2069", "\u200e", "\u061c", // bidirectional controls
		"\u200b", "\u200c", "\u200d", "\u2060", "\ufeff", "\u00ad", "\u034f", "\ufe0f", "\u180e", // zero width
		"\U000e0041", "\U000e0100", // zero width
		"\u00a0", "\u2003", "\u3000", "\u3164", "\u115f", "\uffa0", "\u2800", "\u2028", // spaces and blanks
		"\ue000", "\U0001ffff", // not assigned
	}
}

// Raw returns a deceptive character in s, a description if s has invalid UTF-8 or a control
// character other than newline, or else "".
func Raw(s string) string {
	for _, d := range Deceptive() {
		if strings.Contains(s, d) {
			return d
		}
	}
	if strings.ContainsFunc(s, isControl) || !utf8.ValidString(s) {
		return "a control character, or invalid UTF-8"
	}
	return ""
}

// isControl reports whether r is a control character other than newline.
func isControl(r rune) bool {
	if r < ' ' {
		return r != '\n'
	}
	return r >= 0x7f && r < 0xa0 // DEL and the C1 controls
}
