package compat_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/proctest"
)

// testUploads sends bodies without a length, and one that is cut, to each recipe. Django, which reads only as much as
// Content-Length says, also runs on the WSGI servers of the compatibility guide.
func testUploads(t *testing.T, binaries *proctest.Binaries) {
	t.Parallel()
	for _, r := range recipes {
		t.Run(r.name, func(t *testing.T) {
			t.Parallel()
			newDeployment(t, binaries.Leasenode(t), r).checkUploads()
		})
	}
	for _, server := range []string{"Gunicorn", "uWSGI"} {
		t.Run("django on "+server, func(t *testing.T) {
			t.Parallel()
			d := newDeployment(t, binaries.Leasenode(t), recipes[0])
			command := find(t, `(?s)\n## `+server+`\n.*? -- \\\n +(.*?)\n`, readFile(t, guidePath))
			d.server = strings.NewReplacer("3000", "$PORT", "wsgi:app", "notes.wsgi:application").Replace(command)
			d.checkUploads()
		})
	}
	t.Run("django on a server that hides its name", func(t *testing.T) {
		t.Parallel()
		d := newDeployment(t, binaries.Leasenode(t), recipes[0])
		settings := filepath.Join(t.TempDir(), "hidden.py")
		require.NoError(t, os.WriteFile(settings, []byte("import gunicorn\ngunicorn.SERVER = 'web'\n"), 0o644))
		d.server = "gunicorn --bind 127.0.0.1:$PORT --threads 8 --config " + settings + " notes.wsgi:application"
		r := d.startReplica(d.copyRecipe())
		require.NoError(t, d.addNote("customer-1", "first"))
		require.Equal(t, http.StatusLengthRequired, d.upload(r, 1, "second", 300*time.Millisecond))
	})
}

// checkUploads checks that the tenant's notes are exactly the uploads that were acknowledged. It sends each to the
// owner and to its peer, in HTTP/1.1 and HTTP/2.
func (d *deployment) checkUploads() {
	release := d.copyRecipe()
	replicas := []*recipeReplica{d.startReplica(release), d.startReplica(release)}
	require.NoError(d.t, d.addNote("customer-1", "first"))
	acknowledged := []string{summary("first")}
	for _, r := range replicas {
		d.cutUpload(r)
		for _, version := range []int{1, 2} {
			for _, u := range []upload{{size: 5}, {size: 5, pause: 300 * time.Millisecond}, {size: 80_000}, {size: 2 << 20}} {
				note := strings.Repeat("x", u.size) + fmt.Sprint(len(acknowledged))
				status := d.upload(r, version, note, u.pause)
				if d.recipe.name == "knex" && u.size > 100<<10 { // the limit of Express
					assert.Equal(d.t, http.StatusRequestEntityTooLarge, status)
					continue
				}
				assert.Equal(d.t, http.StatusNoContent, status, "%+v in HTTP/%d", u, version)
				acknowledged = append(acknowledged, summary(note))
			}
		}
	}
	stored, err := selectStrings(d.export("customer-1"), "SELECT body FROM notes")
	require.NoError(d.t, err)
	for i, note := range stored {
		stored[i] = summary(note)
	}
	assert.ElementsMatch(d.t, acknowledged, stored)
}

// An upload has about that size, and pauses in its middle.
type upload struct {
	size  int
	pause time.Duration
}

func summary(note string) string {
	return fmt.Sprintf("%d bytes, ending in %q", len(note), strings.TrimLeft(note, "x"))
}

// upload posts a note without a length, and returns the status.
func (d *deployment) upload(r *recipeReplica, version int, note string, pause time.Duration) int {
	transport := &http.Transport{Protocols: new(http.Protocols)}
	defer transport.CloseIdleConnections()
	transport.Protocols.SetHTTP1(version == 1)
	transport.Protocols.SetUnencryptedHTTP2(version == 2)
	half := len(note) / 2
	body := io.MultiReader(strings.NewReader(note[:half]), delay(pause), strings.NewReader(note[half:]))
	request, err := http.NewRequest(http.MethodPost, "http://"+r.addr+"/notes", body)
	require.NoError(d.t, err)
	request.Host = "customer-1.example.com"
	request.Header.Set("Content-Type", "text/plain")
	response, err := (&http.Client{Transport: transport, Timeout: clustertest.Timeout}).Do(request)
	require.NoError(d.t, err)
	defer response.Body.Close()
	return response.StatusCode
}

// delay is an empty part of a body, which takes that long.
type delay time.Duration

func (d delay) Read([]byte) (int, error) {
	time.Sleep(time.Duration(d))
	return 0, io.EOF
}

// cutUpload sends a part of a note with a length, and of one without, and leaves.
func (d *deployment) cutUpload(r *recipeReplica) {
	for _, framing := range []string{"Content-Length: 90000\r\n\r\n", "Transfer-Encoding: chunked\r\n\r\n15f90\r\n"} {
		conn, err := net.Dial("tcp", r.addr)
		require.NoError(d.t, err)
		_, err = io.Copy(conn, io.MultiReader(
			strings.NewReader("POST /notes HTTP/1.1\r\nHost: customer-1.example.com\r\nContent-Type: text/plain\r\n"+framing),
			strings.NewReader(strings.Repeat("x", 70_000)),
			delay(300*time.Millisecond))) // the handler begins to read
		require.NoError(d.t, err)
		require.NoError(d.t, conn.Close())
	}
}
