// Package quote escapes untrusted text for terminals, shells and JSON.
//
// Keys, owners, attributes and file names can contain control, zero-width or bidirectional
// characters, which must never be printed raw. [Cell] and [ShellWord] quote single values, and the
// CLI passes all output through [Escape] or [EscapeJSON].
package quote

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// isVisible reports whether a terminal shows r as itself.
func isVisible(r rune) bool { return ' ' <= r && r <= '~' || isVisibleBeyondASCII(r) }

// isVisibleBeyondASCII is too slow for every character of a long listing.
func isVisibleBeyondASCII(r rune) bool {
	const blankBraille = '\u2800'
	return strconv.IsPrint(r) && r != blankBraille &&
		!unicode.In(r, unicode.Other_Default_Ignorable_Code_Point, unicode.Variation_Selector)
}

func allVisible(s string) bool {
	for i, r := range s {
		if !isVisible(r) || (r == utf8.RuneError && startsInvalid(s[i:])) {
			return false
		}
	}
	return true
}

// startsInvalid reports whether the first byte of s is not part of a UTF-8 character. Ranging over a string
// yields utf8.RuneError both for such a byte and for a real U+FFFD, and this tells them apart.
func startsInvalid(s string) bool {
	r, size := utf8.DecodeRuneInString(s)
	return r == utf8.RuneError && size == 1
}

// Escape replaces invisible characters other than newlines with Go escape sequences.
func Escape(s string) string {
	var b strings.Builder
	b.Grow(len(s))
	for i, r := range s {
		switch {
		case r == utf8.RuneError && startsInvalid(s[i:]):
			fmt.Fprintf(&b, `\x%02x`, s[i])
		case r == '\n' || isVisible(r):
			b.WriteRune(r)
		default:
			quoted := strconv.QuoteRuneToASCII(r)
			b.WriteString(quoted[1 : len(quoted)-1])
		}
	}
	return b.String()
}

// EscapeJSON replaces invisible characters in encoded JSON with \uXXXX. The value is unchanged,
// because non-ASCII characters occur only inside strings.
func EscapeJSON(text string) string {
	if allVisible(strings.TrimSuffix(text, "\n")) {
		return text
	}
	var b strings.Builder
	for _, r := range text {
		switch {
		case r == '\n' || isVisible(r):
			b.WriteRune(r)
		case r <= 0xffff:
			fmt.Fprintf(&b, `\u%04x`, r)
		default:
			high, low := utf16.EncodeRune(r)
			fmt.Fprintf(&b, `\u%04x\u%04x`, high, low)
		}
	}
	return b.String()
}

// String returns s as a Go string literal without invisible characters.
func String(s string) string { return Escape(strconv.Quote(s)) }

// Cell returns s for a cell of a table: quoted if it is empty, or has spaces, quotes,
// backslashes or invisible characters.
func Cell(s string) string {
	if s == "" || strings.ContainsAny(s, " \"'\\") || !allVisible(s) {
		return String(s)
	}
	return s
}

// ShellWord returns s as one word of a POSIX shell. It uses the simplest form that works: no quotes, single
// quotes, or $'...' with octal escapes for invisible characters. bash, zsh, ksh and busybox support the last
// form.
func ShellWord(s string) string {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-./:=,@%+"
	if s != "" && strings.Trim(s, plain) == "" { // s has only plain characters
		return s
	}
	if allVisible(s) {
		return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
	}

	var b strings.Builder
	for i, r := range s {
		size := utf8.RuneLen(r)
		switch {
		case r == '\'' || r == '\\':
			b.WriteString(`\` + string(r))
		case r == utf8.RuneError && startsInvalid(s[i:]):
			fmt.Fprintf(&b, `\%03o`, s[i])
		case isVisible(r):
			b.WriteRune(r)
		default:
			for _, c := range []byte(s[i : i+size]) {
				fmt.Fprintf(&b, `\%03o`, c)
			}
		}
	}
	return "$'" + b.String() + "'"
}
