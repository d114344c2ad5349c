package tenantdb

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// overgrow makes the WAL exceed the limit with one commit, and waits until its space is back.
func (s *service) overgrow(c connection, path string) {
	c.exec("CREATE TABLE IF NOT EXISTS large (data); INSERT INTO large VALUES (zeroblob(9 << 20))")
	s.await("the WAL is small", func() bool {
		info, err := os.Stat(path + "-wal")
		return err == nil && info.Size() < 1<<20
	})
}

func TestWALShrinksWhoeverWrites(t *testing.T) {
	for name, write := range map[string]func(*testing.T, *replica){
		"request": func(t *testing.T, r *replica) {
			o := r.start(acme)
			require.NoError(t, o.BeginRequest(t.Context()))
			r.overgrow(o.connection, o.Path())
			o.EndRequest()
			o.write("b").stop()
		},
		"background job while the store hangs": func(t *testing.T, r *replica) {
			o := r.start(acme)
			release := r.objects.hold(t)
			o.commit("b")
			r.overgrow(o.connection, o.Path())
			r.overgrow(o.connection, o.Path())
			release()
			o.stop()
		},
		"start": func(t *testing.T, r *replica) {
			d, err := r.OpenTentatively(t.Context(), r.acquire(acme))
			require.NoError(t, err)
			o := owner{d, connect(t, d.Path())}
			r.overgrow(o.connection, o.Path())
			require.NoError(t, o.Accept(t.Context()))
			o.write("b").stop()
		},
		"exec": func(t *testing.T, r *replica) {
			edit, err := r.config.Store.BeginEdit(t.Context(), r.acquire(acme))
			require.NoError(t, err)
			defer edit.Close()
			require.NoError(t, edit.Run(t.Context(), func() error {
				command := connect(t, edit.Path())
				r.overgrow(command, edit.Path())
				command.commit("b")
				return nil
			}))
			_, err = edit.Store(t.Context())
			require.NoError(t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newService(t).replica()
			r.start(acme).write("a").stop()
			write(t, r)
			next := r.start(acme)
			require.Equal(t, "ab", next.notes())
			require.Equal(t, "9437184", next.query("SELECT min(length(data)) FROM large"))
		})
	}
}
