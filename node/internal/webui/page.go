// Package webui serves the web UI, a live view of leases and members with operator actions. See
// docs/operations/monitoring.md.
//
// The static directory holds plain HTML, CSS and ES modules, with no build step. The UI is an
// ordinary client of the HTTP API and has no permissions of its own. Start reading at app.js.
//
// The modules share a few helpers. h(tag, attributes, ...children) creates an element.
// replaceIfChanged(element, signature, build) rebuilds an element's children, unless the string signature is the
// same as last time. route() returns the state of the page, which is kept in the URL, and go(changes) changes it.
//
// Two measures prevent script injection through keys, owners and attributes: the modules create DOM
// elements and never parse HTML, and a Content Security Policy blocks inline and foreign scripts
// and styles.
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

// contentSecurityPolicy allows only same-origin files and calls. Its last two directives make the browser reject
// every conversion of a string to code or HTML, such as an assignment to innerHTML.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// asset is a file that is served.
type asset struct {
	name        string
	data        []byte
	etag        string
	contentType string
}

// New returns a handler that serves the web UI at /. It is safe for concurrent use.
func New() http.Handler {
	files, err := load(static)
	if err != nil {
		panic(err) // an unexpected file is embedded
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f, ok := files[r.URL.Path]
		switch {
		case !ok:
			http.NotFound(w, r)
		case r.Method != http.MethodGet && r.Method != http.MethodHead:
			w.Header().Set("Allow", "GET, HEAD")
			http.Error(w, "method not allowed", http.StatusMethodNotAllowed)
		default:
			f.serve(w, r)
		}
	})
}

// load returns the files in the static directory of tree, by URL path.
func load(tree fs.FS) (map[string]asset, error) {
	contentTypes := map[string]string{
		".html": "text/html; charset=utf-8",
		".css":  "text/css; charset=utf-8",
		".js":   "text/javascript; charset=utf-8",
		".svg":  "image/svg+xml",
	}
	entries, err := fs.ReadDir(tree, "static")
	if err != nil {
		return nil, fmt.Errorf("list web UI files: %w", err)
	}

	files := map[string]asset{}
	for _, entry := range entries {
		data, err := fs.ReadFile(tree, "static/"+entry.Name())
		if err != nil {
			return nil, fmt.Errorf("read web UI file: %w", err)
		}
		contentType, ok := contentTypes[path.Ext(entry.Name())]
		if !ok {
			return nil, fmt.Errorf("web UI file %s has an unknown content type", entry.Name())
		}
		sum := sha256.Sum256(data)
		etag := `"` + hex.EncodeToString(sum[:12]) + `"`
		files["/"+entry.Name()] = asset{name: entry.Name(), data: data, etag: etag, contentType: contentType}
	}
	files["/"] = files["/index.html"]
	return files, nil
}

// serve responds with f. Browsers must revalidate their cached copy, so that modules of two
// releases do not mix after an upgrade.
func (f asset) serve(w http.ResponseWriter, r *http.Request) {
	header := w.Header()
	header.Set("Content-Type", f.contentType)
	header.Set("ETag", f.etag)
	header.Set("Cache-Control", "no-cache")
	header.Set("Content-Security-Policy", contentSecurityPolicy)
	header.Set("Cross-Origin-Opener-Policy", "same-origin")
	header.Set("Cross-Origin-Resource-Policy", "same-origin")
	header.Set("Referrer-Policy", "no-referrer")
	header.Set("X-Content-Type-Options", "nosniff")
	r.Header.Del("Range") // one request could ask for thousands of parts
	http.ServeContent(w, r, f.name, time.Time{}, bytes.NewReader(f.data))
}
