package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// editor is a run of "database exec". Its command only says where the database is, and exits when it is told to. The
// test makes the changes meanwhile.
type editor struct {
	*program
	notes    *notesProxy // only for its methods on the database
	exitFile string
}

func (s *notesService) launchExec(key, script string, flags ...string) *program {
	testsize.Full(s.t, "the lease of exec has a fixed TTL")
	args := []string{"database", "exec", "tenants/" + key, "--sqlite", s.store, "--endpoints", s.cluster.Endpoints()[0]}
	return launch(s.t, append(append(args, flags...), "--", "sh", "-c", script)...)
}

// readDatabase returns a script that only reads its database.
func readDatabase() string { return os.Args[0] + " read" }

func (s *notesService) exec(key, script string) outcome { return s.launchExec(key, script).finish(s.t) }

func (s *notesService) edit(key string, flags ...string) *editor {
	e := &editor{notes: new(notesProxy), exitFile: filepath.Join(s.t.TempDir(), "exit")}
	require.NoError(s.t, syscall.Mkfifo(e.exitFile, 0o600))
	e.program = s.launchExec(key, `trap 'trap "" TERM; exit 0' TERM; echo "$LEASENODE_KEY $LEASENODE_DATABASE"; `+
		`read code <`+e.exitFile+`; exit $code`, flags...)
	polltest.Eventually(s.t, waitTimeout, "the command runs", func() bool { return strings.Contains(e.stdout.String(), "\n") })
	fields := strings.Fields(e.stdout.String())
	require.Equal(s.t, key, fields[0])
	e.notes.database.Store(fields[1])
	return e
}

func (e *editor) exit(t *testing.T, code string) outcome {
	require.NoError(t, os.WriteFile(e.exitFile, []byte(code+"\n"), 0o600))
	return e.finish(t)
}

// stallStore makes requests for tenants fail with an error that is retried.
func (s *notesService) stallStore() (heal func()) {
	dir := filepath.Join(s.store, "tenants")
	require.NoError(s.t, errors.Join(os.Rename(dir, dir+".away"), os.Symlink(dir, dir)))
	return func() { require.NoError(s.t, errors.Join(os.Remove(dir), os.Rename(dir+".away", dir))) }
}

func TestDatabaseCommandsUseTheTerminal(t *testing.T) {
	testsize.Full(t, "waits for a request to time out")
	s := newNotesService(t)
	p := s.startProxy("--ttl", "10s")
	require.Equal(t, "200 a", p.note("a"))
	database := func(args ...string) *screen {
		command := []string{binaries.Leasenode(t), "database", args[0], "--sqlite", s.store}
		return startScreen(t, `"$@"; echo "exit $?"`, append(command, args[1:]...)...)
	}

	console := database("exec", "tenants/k", "--endpoints", s.cluster.Endpoints()[0], "--", "sh", "-c", reader)
	console.enter(t, "", "only if it exits with 0")
	console.enter(t, "line\n", "command got line")
	require.Regexp(t, "^503 ", p.note("b"))
	console.enter(t, ctrlC, "exit 8")

	heal := s.stallStore()
	export := database("export", "tenants/k", filepath.Join(t.TempDir(), "k.db"))
	export.enter(t, "", "exporting: 1 s")
	heal()
	export.enter(t, "", "exit 0")
}

func TestExecDoesNotWaitForAStoppedTerminal(t *testing.T) {
	s := newNotesService(t)
	require.Equal(t, "200 a", s.startProxy().note("a"))
	_, tty := openTerminal(t)
	require.NoError(t, unix.IoctlSetInt(int(tty.Fd()), unix.TCXONC, unix.TCOOFF)) // as by Ctrl-S
	command := launchWith(t, func(cmd *exec.Cmd) { cmd.Stderr = tty },
		"database", "exec", "tenants/k", "--sqlite", s.store, "--endpoints", s.cluster.Endpoints()[0], "--", os.Args[0], "read")
	require.Equal(t, exitOK, command.finish(t).code)
}

func TestExecStoresAllChangesOrNone(t *testing.T) {
	s := newNotesService(t)
	p := s.startProxy()
	require.Equal(t, "200 a", p.note("a"))

	e := s.edit("k")
	require.Equal(t, "ax", e.notes.add("x"))
	result := e.exit(t, "7")
	require.Equal(t, 7, result.code)
	require.Contains(t, result.stderr, "none of its changes")

	e = s.edit("k")
	e.notes.add("b")
	require.Equal(t, "abc", e.notes.add("c"))
	waiting := make(chan string)
	go func() { waiting <- p.awaitNotes() }()
	result = e.exit(t, "0")
	require.Equal(t, outcome{code: exitOK, stdout: result.stdout}, result)
	require.Equal(t, "200 abc", <-waiting)
	require.NoFileExists(t, e.notes.database.Load().(string))
}

// This is the part of exec that runs under the lease, here under one that outlasts the test.
func TestEditIsStoredOnlyIfItsCommandSucceeds(t *testing.T) {
	s := newNotesService(t)
	p := s.startProxy()
	require.Equal(t, "200 a", p.note("a"))
	p.terminate(t)
	p.finish(t)

	edit := func(note, code string) outcome {
		return launchWith(t, func(cmd *exec.Cmd) { cmd.Path = os.Args[0] }, "edit", s.cluster.Endpoints()[0], s.store,
			"sh", "-c", `"$0" note $1 && exit $2`, os.Args[0], note, code).finish(t)
	}
	require.Contains(t, edit("x", "7").stderr, "none of its changes")
	require.Equal(t, outcome{code: exitOK}, edit("b", "0"))
	require.Equal(t, "200 ab", s.startProxy().note(""))
}

func TestExecDoesNotEvictAnother(t *testing.T) {
	s := newNotesService(t)
	p := s.startProxy()
	require.Equal(t, "200 a", p.note("a"))
	e := s.edit("k")
	e.notes.add("b")

	impatient := launch(t, "database", "exec", "tenants/k", "--sqlite", s.store, "--endpoints", s.cluster.Endpoints()[0],
		"--timeout", "2s", "--", "true").finish(t)
	require.Contains(t, impatient.stderr, "another command has the key")
	next := s.launchExec("k", readDatabase())
	require.Equal(t, exitOK, e.exit(t, "0").code)
	require.Equal(t, exitOK, next.finish(t).code)
	require.Equal(t, "200 ab", p.awaitNotes())
}

func TestExecAndImportLetRequestsFinish(t *testing.T) {
	testsize.Full(t, "the leases of the commands have a fixed TTL")
	for name, launchCommand := range map[string]func(s *notesService, file string) *program{
		"exec": func(s *notesService, _ string) *program { return s.launchExec("k", readDatabase()) },
		"import": func(s *notesService, file string) *program {
			return launch(s.t, "database", "import", "tenants/k", file, "--sqlite", s.store, "--endpoints", s.cluster.Endpoints()[0])
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newNotesService(t)
			p := s.startProxy()
			require.Equal(t, "200 a", p.note("a"))
			file := filepath.Join(t.TempDir(), "k.db")
			require.Equal(t, exitOK, s.export(file).code)
			response, err := p.http.Get(p.url + "/t/k/stream?b")
			require.NoError(t, err)
			defer response.Body.Close()

			awaitKeys := func(n string) {
				polltest.Eventually(t, waitTimeout, "the owner expects to have "+n+" keys", func() bool {
					members := s.succeed("list", "--prefix", "replicas/", "--held", "-o", "json").stdout
					return strings.Contains(members, `\"keys\":`+n+`,\"accepting\":true`)
				})
			}
			awaitKeys("1")
			command := launchCommand(s, file)
			awaitKeys("0") // it has accepted the handover
			p.proceed <- struct{}{}
			body, err := io.ReadAll(response.Body)
			require.NoError(t, err)
			require.Equal(t, "ab", string(body))
			result := command.finish(t)
			require.Equal(t, outcome{code: exitOK, stdout: result.stdout}, result)
		})
	}
}

func TestExecEvictsAnOwnerThatIsNoReplica(t *testing.T) {
	testsize.Full(t, "waits for a renewal")
	s := newNotesService(t)
	p := s.startProxy()
	require.Equal(t, "200 a", p.note("a"))
	p.terminate(t)
	p.finish(t)
	holding := launch(t, "lock", "tenants/k", "--ttl", "6s", "--endpoints", s.cluster.Endpoints()[0], "--", "sh", "-c", "echo held; sleep 600")
	polltest.Eventually(t, waitTimeout, "the key is held", func() bool { return holding.stdout.String() != "" })

	result := s.exec("k", readDatabase())
	require.Equal(t, exitOK, result.code, result.stderr)
	require.Regexp(t, "evicting .* not a replica", result.stderr)
	require.NotEqual(t, exitOK, holding.finish(t).code)
}

func TestExecPassesOnSignals(t *testing.T) {
	s := newNotesService(t)
	p := s.startProxy()
	require.Equal(t, "200 a", p.note("a"))
	e := s.edit("k")
	e.notes.add("b")
	e.signal(t, syscall.SIGTERM) // the command handles it, and exits with 0
	require.Equal(t, exitOK, e.finish(t).code)
	require.Equal(t, "200 ab", p.awaitNotes())
}

func TestExecKeepsTheFileThatItCannotStore(t *testing.T) {
	for name, interrupt := range map[string]func(*notesService, *editor) outcome{
		"lease lost": func(s *notesService, e *editor) outcome {
			s.succeed("evict", "tenants/k", "--epoch", "2", "--now")
			return e.finish(s.t)
		},
		"store missing": func(s *notesService, e *editor) outcome {
			require.NoError(s.t, os.Rename(s.store, s.store+".away"))
			defer func() { require.NoError(s.t, os.Rename(s.store+".away", s.store)) }()
			return e.exit(s.t, "0")
		},
		"upload interrupted": func(s *notesService, e *editor) outcome {
			defer s.stallStore()()
			polltest.Eventually(s.t, waitTimeout, "the upload ends", func() bool {
				_ = e.cmd.Process.Signal(syscall.SIGTERM) // at the first, the command exits with 0
				return strings.Contains(e.stderr.String(), "ended by a signal")
			})
			return e.finish(s.t)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newNotesService(t)
			p := s.startProxy()
			require.Equal(t, "200 a", p.note("a"))
			e := s.edit("k")
			e.notes.add("b")
			result := interrupt(s, e)
			require.NotEqual(t, exitOK, result.code)
			require.Equal(t, "200 a", p.awaitNotes())
			s.succeed("database", "import", "tenants/k", keptFile(t, result), "--sqlite", s.store)
			require.Equal(t, "200 ab", p.awaitNotes())
		})
	}
}

func TestExecDestroysNoFileThatReplacesTheDatabase(t *testing.T) {
	for _, replace := range []string{"cp", "mv", "ln -f", "ln -sf"} {
		t.Run(replace, func(t *testing.T) {
			s := newNotesService(t)
			p := s.startProxy()
			require.Equal(t, "200 a", p.note("a"))
			file := filepath.Join(t.TempDir(), "other.db")
			require.Equal(t, exitOK, s.export(file).code)
			require.Equal(t, "200 ab", p.note("b"))
			content, err := os.ReadFile(file)
			require.NoError(t, err)
			p.terminate(t)

			result := s.exec("k", replace+" "+file+` "$LEASENODE_DATABASE"`)
			require.Equal(t, exitFailed, result.code)
			kept := keptFile(t, result)
			keptContent, err := os.ReadFile(kept)
			require.NoError(t, err)
			require.True(t, bytes.Equal(content, keptContent))
			require.NoFileExists(t, kept+"-wal")
		})
	}
}

// No proxy runs on the host of the commands.
func TestForgetDeletesTheFileThatExecHasKept(t *testing.T) {
	s := newNotesService(t)
	p := s.startProxy()
	require.Equal(t, "200 a", p.note("a"))
	p.terminate(t)
	kept := keptFile(t, s.exec("k", `rm "$LEASENODE_DATABASE"; echo data > "$LEASENODE_DATABASE"`))
	require.FileExists(t, kept)
	require.Contains(t, s.succeed("forget", "tenants/k", "--evict").stderr, filepath.Dir(kept))
	require.NoDirExists(t, filepath.Dir(kept))
}

func keptFile(t *testing.T, result outcome) string {
	kept := regexp.MustCompile(`kept in (\S+)`).FindStringSubmatch(result.stderr)
	require.NotNil(t, kept, result.stderr)
	t.Cleanup(func() { _ = os.RemoveAll(filepath.Dir(kept[1])) })
	return kept[1]
}

// No proxy runs when a tenant is forgotten, so its objects stay.
func TestListAndExecKnowOnlyTheTenantsThatExist(t *testing.T) {
	testsize.Full(t, "the leases of the commands have a fixed TTL")
	s := newNotesService(t)
	p := s.startProxy()
	for _, target := range []string{"k/notes?a", "k/notes?b", "Other%20one/notes?a", "erased/notes?a"} {
		require.Regexp(t, "^200 ", p.get(p.url+"/t/"+target))
	}
	p.terminate(t)
	p.finish(t)
	s.succeed("forget", "tenants/erased", "--evict")

	table := s.succeed("database", "list", "tenants", "--sqlite", s.store)
	require.Regexp(t, `^KEY +STORED BYTES +LAST WRITE +NEXT ALARM\ntenants/Other%20one +\d+ +20\S+Z +-\ntenants/k +\d+ +20\S+Z +-\n$`, table.stdout)
	require.Empty(t, table.stderr)
	for _, key := range []string{"erased", "typo"} {
		require.Contains(t, s.exec(key, "true").stderr, "has no data of tenants/"+key)
		require.Contains(t, s.run("database", "list", "tenants/"+key, "--sqlite", s.store).stderr, "has no data")
	}

	// Each version can be exported by its name and by its time.
	var listed struct {
		Versions []struct{ Version, Time string }
	}
	versions := s.succeed("database", "list", "tenants/k", "--sqlite", s.store, "-o", "json")
	require.NoError(t, json.Unmarshal([]byte(versions.stdout), &listed))
	require.GreaterOrEqual(t, len(listed.Versions), 2)
	for _, v := range listed.Versions {
		for _, at := range []string{v.Version, v.Time} {
			file := filepath.Join(t.TempDir(), "k.db")
			result := launch(t, "database", "export", "tenants/k", file, "--sqlite", s.store, "--at", at).finish(t)
			require.Contains(t, result.stdout, "written at "+v.Time)
		}
	}

	// Without the cluster, the list has a warning.
	result := launchWith(t, withDefaultTimeout, "database", "list", "tenants", "--sqlite", s.store, "-o", "json",
		"--endpoints", "127.0.0.1:1").finish(t)
	require.Equal(t, exitOK, result.code)
	require.Equal(t, 3, strings.Count(result.stdout, `{"key":"tenants/`))
	require.Contains(t, result.stderr, "may include erased tenants")

	require.Contains(t, s.succeed("database", "list", "tenants", "--sqlite", s.withCopyOfStore().store).stderr, "is a copy")

	// A job on all tenants must not succeed on some.
	dirs, _ := filepath.Glob(filepath.Join(s.store, "tenants", "t-k-*"))
	require.NoError(t, os.RemoveAll(dirs[0]))
	result = s.run("database", "list", "tenants", "--sqlite", s.store)
	require.Equal(t, exitFailed, result.code)
	require.Contains(t, result.stderr, "the list is incomplete")
}

func TestExecStoresNothingIfItsLinkIsReplaced(t *testing.T) {
	s := newNotesService(t)
	p := s.startProxy()
	require.Equal(t, "200 a", p.note("a"))
	link := filepath.Join(t.TempDir(), "app.db")
	e := s.edit("k", "--sqlite-link", link)
	e.notes.database.Store(link)
	require.Equal(t, "ab", e.notes.add("b"))
	require.Equal(t, exitOK, e.exit(t, "0").code)

	e = s.edit("k", "--sqlite-link", link)
	require.Equal(t, "abx", e.notes.add("x"))
	require.NoError(t, errors.Join(os.Remove(link), os.WriteFile(link, nil, 0o600)))
	result := e.exit(t, "0")
	require.NotEqual(t, exitOK, result.code)
	require.Regexp(t, "none of the command's changes.*--sqlite-link was replaced", result.stderr)
	require.Equal(t, "200 ab", p.awaitNotes())

	result = s.launchExec("k", "echo ran", "--sqlite-link", link).finish(t)
	require.Contains(t, result.stderr, "leasenode database import")
	require.Empty(t, result.stdout)
}

func TestExecsWithOneLinkTakeTurns(t *testing.T) {
	s := newNotesService(t)
	p := s.startProxy()
	require.Equal(t, "200 a", p.note("a"))
	require.Equal(t, "200 x", p.get(p.url+"/t/other/notes?x"))
	link := filepath.Join(t.TempDir(), "app.db")
	e := s.edit("k", "--sqlite-link", link)
	e.notes.database.Store(link)

	impatient := s.launchExec("other", "echo ran", "--sqlite-link", link, "--timeout", "1s").finish(t)
	require.Contains(t, impatient.stderr, "another command or service uses this --sqlite-link")
	require.Empty(t, impatient.stdout)
	next := s.launchExec("other", readDatabase(), "--sqlite-link", link)
	require.Equal(t, "ab", e.notes.add("b"))
	require.Equal(t, exitOK, e.exit(t, "0").code)
	require.Equal(t, exitOK, next.finish(t).code)
	require.Equal(t, "200 ab", p.awaitNotes())
}

func TestExecHintsAtAnUnusedDatabaseAndAnImport(t *testing.T) {
	s := newNotesService(t)
	require.Equal(t, "200 a", s.startProxy().note("a"))
	require.Contains(t, s.exec("other", "true").stderr, "leasenode database import")
	require.Contains(t, s.exec("k", "exit 1").stderr, "cannot open its database")
	e := s.edit("k")
	e.notes.add("b")
	require.NotContains(t, e.exit(t, "1").stderr, "cannot open its database")
}

// A migration with a fixed path creates another database, and succeeds.
func TestExecFailsIfItsCommandUsesAnotherDatabase(t *testing.T) {
	s := newNotesService(t)
	p := s.startProxy()
	require.Equal(t, "200 a", p.note("a"))
	e := s.edit("k")
	e.notes.database.Store(filepath.Join(t.TempDir(), "app.db"))
	require.Equal(t, "b", e.notes.add("b"))
	result := e.exit(t, "0")
	require.Equal(t, exitFailed, result.code)
	require.Regexp(t, "none of the command's changes.*--sqlite-link", result.stderr)
	require.NotContains(t, result.stderr, "kept in")
	require.Equal(t, "200 a", p.awaitNotes())
}

func TestExecMakesTheLeaderLogNoWarning(t *testing.T) {
	s := newNotesService(t)
	p := startLeaderProxy(t, s.cluster, `echo "$LEASENODE_DATABASE"; exec $RELAY`, "--sqlite", s.store)
	// The test opens the database in the command's place.
	completeStart := func(run int) {
		p.await("the command runs", func() bool { return strings.Count(p.stdout.String(), "\n") == run })
		notes := new(notesProxy)
		notes.database.Store(strings.Fields(p.stdout.String())[run-1])
		require.Equal(t, strings.Repeat("a", run), notes.add("a"))
		p.await("it has started", func() bool { return strings.Count(p.stderr.String(), "the command has started:") == run })
		require.Regexp(t, "^200 ", p.get(p.url+"/get"))
	}
	completeStart(1)
	upgrade, _ := http.NewRequest(http.MethodGet, p.url+"/echo", nil)
	upgrade.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}}
	stream, err := p.http.Transport.RoundTrip(upgrade)
	require.NoError(t, err)
	defer stream.Body.Close()
	require.Equal(t, exitOK, s.exec("main", readDatabase()).code)
	completeStart(2)
	require.Contains(t, p.stderr.String(), "cutting the streams")
	require.NotContains(t, p.stderr.String(), "evicted")
	require.NotContains(t, p.stderr.String(), "[WARN]")
}

// The owner has the only copy of its last upload.
func TestExecLetsTheOwnerRepairTheStore(t *testing.T) {
	s := newNotesService(t)
	p := s.startProxy()
	require.Equal(t, "200 a", p.note("a"))
	require.Equal(t, "200 ab", p.note("b"))
	files, _ := filepath.Glob(s.store + "/tenants/*/*.ltx")
	require.NotEmpty(t, files)
	for _, file := range files {
		require.NoError(t, os.Remove(file))
	}
	result := s.exec("k", readDatabase())
	require.Equal(t, exitOK, result.code, result.stderr)
	require.Equal(t, "200 ab", p.note(""))
}
