package browsertest

import (
	"net/url"
	"testing"
)

// A search accepts a name as it is stored, as the page shows it, and as it was before a proxy percent-encoded it.
func TestSearchFindsEachFormOfAName(t *testing.T) {
	const japanese, persian = "山田\u3000太郎", "می\u200cروم"
	c := start(t)
	c.hold("people/"+japanese, "a")
	c.hold("words/1", persian)
	c.hold("rates/100%", "b") // not valid percent-encoding
	c.release(c.hold("free/"+japanese, "c"))
	c.release(c.hold("free/"+url.PathEscape("O'Neil & Söhne"), "c"))
	c.startReplica("notes", "web-1", url.PathEscape("日本"))
	c.startReplica("notes", "web-2", japanese)
	c.AwaitAgreement()
	p := open(t, c.urls[0], desktop())

	const keys, owners, offer = ".rows .key", ".rows .owner", ".empty button"
	for _, tt := range []struct{ name, view, find, selector, want string }{
		{"stored key", "leases?", "people/" + japanese, owners, "a"},
		{"shown key", "leases?", `"people/山田\u3000太郎"`, owners, "a"},
		{"part of a shown owner", "leases?", `می\u200c`, keys, "words/1"},
		{"percent sign", "leases?", "100%", owners, "b"},
		{"exact shown owner", "leases?", `owner:"می\u200cروم"`, keys, "words/1"},
		{"decoded key", "leases?", "日本", owners, "web-1"},
		{"shown free key", "leases?", `"free/山田\u3000太郎"`, offer, `Show details for key "free/山田\u3000太郎"`},
		{"decoded free key", "leases?", "free/O'Neil & Söhne", offer, "Show details for key free/O%27Neil%20&%20S%C3%B6hne"},
		{"event", "activity?events=all&", "日本", owners, "web-1"},
		{"decoded tenant", "services?", "日本", owners, "web-1"},
		{"shown tenant", "services?", `"notes/山田\u3000太郎"`, owners, "web-2"},
		{"stored tenant", "services?", "notes/%E6%97%A5%E6%9C%AC", owners, "web-1"},
	} {
		t.Run(tt.name, func(sub *testing.T) {
			p.t = sub
			defer func() { p.t = t }()
			p.load("#/" + tt.view + "find=" + url.QueryEscape(tt.find))
			p.awaitTexts(tt.selector, tt.want)
			p.capture("search-" + tt.name)
		})
	}
}
