// Package webui is the web page of a node: who owns what, live, and what an operator does about
// it. docs/operations/web-ui.md is its guide.
//
// The page is in static: HTML, CSS and ES modules that a browser runs as they are, so there is no
// build. It uses the HTTP interface (package internal/server/web) as any client does, and has no rights of its
// own. app.js is where to start reading.
//
// Two rules keep what clients write into keys, owners and attributes from becoming code: the
// modules make elements and set their text, and never parse HTML; and the policy that comes with
// each file has the browser refuse all code and styles that are not from here.
//
// internal/app/node may import this package.
package webui

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"fmt"
	"io/fs"
	"net/http"
	"path"
	"time"
)

//go:embed static
var static embed.FS

// contentSecurityPolicy allows what the page needs: its own files, and calls to its own node.
// Trusted Types without a policy refuse every way to make code or HTML of a text.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// asset is a file that is served.
type asset struct {
	name string
	data []byte
	tag  string
	kind string
}

// New returns a handler that serves the page at /. It is safe for concurrent use.
func New() http.Handler {
	files, err := load(static)
	if err != nil {
		panic(err) // a file is in the program that should not be
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f, ok := files[r.URL.Path]
		switch {
		case !ok:
			http.NotFound(w, r)
		case r.Method != http.MethodGet && r.Method != http.MethodHead:
			w.Header().Set("Allow", "GET, HEAD")
			http.Error(w, "the page can only be read", http.StatusMethodNotAllowed)
		default:
			f.serve(w, r)
		}
	})
}

// load returns the files of the folder static of tree by the path at which they are served.
func load(tree fs.FS) (map[string]asset, error) {
	kinds := map[string]string{".html": "text/html; charset=utf-8", ".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".svg": "image/svg+xml"}
	entries, err := fs.ReadDir(tree, "static")
	if err != nil {
		return nil, fmt.Errorf("read the files of the page: %w", err)
	}
	files := map[string]asset{}
	for _, entry := range entries {
		data, err := fs.ReadFile(tree, "static/"+entry.Name())
		if err != nil {
			return nil, fmt.Errorf("read a file of the page: %w", err)
		}
		kind, ok := kinds[path.Ext(entry.Name())]
		if !ok {
			return nil, fmt.Errorf("the page has %s, whose type is not known", entry.Name())
		}
		sum := sha256.Sum256(data)
		files["/"+entry.Name()] = asset{entry.Name(), data, `"` + hex.EncodeToString(sum[:12]) + `"`, kind}
	}
	files["/"] = files["/index.html"]
	return files, nil
}

// serve answers r with f. Browsers keep the file, and ask each time whether it is still the same:
// the modules of two releases do not mix after an update.
func (f asset) serve(w http.ResponseWriter, r *http.Request) {
	header := w.Header()
	header.Set("Content-Type", f.kind)
	header.Set("ETag", f.tag)
	header.Set("Cache-Control", "no-cache")
	header.Set("Content-Security-Policy", contentSecurityPolicy)
	header.Set("Cross-Origin-Opener-Policy", "same-origin")
	header.Set("Cross-Origin-Resource-Policy", "same-origin")
	header.Set("Referrer-Policy", "no-referrer")
	header.Set("X-Content-Type-Options", "nosniff")
	http.ServeContent(w, r, f.name, time.Time{}, bytes.NewReader(f.data))
}
