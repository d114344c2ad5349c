package compat_test

import (
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/test/proctest"
)

// A server is a program that was written to run as one process. Its script, testdata/leaders/NAME.sh, defines:
//
//   - install, which creates an installation in the working directory, and prints the headers of a user's requests.
//     It may use $PORT, and $SHARED for the files that all hosts share.
//   - configure, which applies the guide's settings, if it has any, from standard input.
//   - set_database, if the guide has --sqlite-link. It makes the control use $LEASENODE_DATABASE instead of that path.
//   - set_timer, which precedes each run of the command, and has it append "tick PID" to $JOURNAL every second.
type server struct {
	name string
	// section is the heading in leader.md under which its commands are.
	section string
	// store is the guide's --sqlite, and database the file that it imports. Both are optional.
	store, database string
	// settings is a text that identifies the guide's block of settings, if it has one.
	settings string
	// write adds a note, for which its body has %s.
	write post
	// list is the path that shows the notes, with %d for a page number.
	list string
	// query selects the notes from the file that the guide exports. It is empty if the guide exports none.
	query string
	// catchesUp is set if its scheduler makes up for all the ticks that it has missed in a pause, in one burst.
	catchesUp bool
}

// A post is a request, and the status that acknowledges it.
type post struct {
	path, contentType, body string
	status                  int
}

var gitea = server{
	name: "gitea", section: "Run Gitea",
	store: "s3://bucket/gitea", database: "data/gitea.db", settings: "[database]",
	write: post{"/api/v1/repos/ada/notes/issues", "application/json", `{"title": "%s"}`, http.StatusCreated},
	list:  "/api/v1/repos/ada/notes/issues?limit=50&sort=oldest&page=%d",
	query: "SELECT name FROM issue", catchesUp: true,
}

var servers = []server{
	gitea,
	{
		name: "django", section: "Django as one leader",
		store: "/mnt/mysite", database: "db.sqlite3", settings: "DATABASES",
		write: post{"/admin/auth/group/add/", "application/x-www-form-urlencoded", "name=%s", http.StatusFound},
		list:  "/admin/auth/group/?p=%d",
	},
	{
		name: "node-red", section: "Node-RED as one leader",
		write: post{"/flow", "application/json", `{"label": "%s", "nodes": []}`, http.StatusOK},
		list:  "/flows?page=%d",
	},
}

// TestReadmeShowsGiteasCommand checks a command that the README's own test cannot run without Gitea.
func TestReadmeShowsGiteasCommand(t *testing.T) {
	assert.Contains(t, readFile(t, "../../../README.md"), gitea.block(t, "leasenode proxy"))
}

// TestLeader takes three replicas of each server through every event that ends a leader, while a client adds notes.
func TestLeader(t *testing.T) {
	if !*enabled {
		t.Skip("make test-compat runs it")
	}
	var binaries proctest.Binaries
	t.Cleanup(func() { assert.NoError(t, binaries.Remove()) })
	for _, s := range servers {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			t.Run("failover", func(t *testing.T) {
				f := newFailover(t, binaries.Leasenode(t), s)
				f.serve(f.startLeaderReplica)
				check := func(event string, cause func(leader run), maxLateTicks int) harm {
					harm := f.observe(event, cause)
					assert.Empty(t, harm.lost, "notes lost in the %s", event)
					assert.LessOrEqual(t, harm.lateTicks, maxLateTicks, "late ticks in the %s", event)
					return harm
				}
				assert.Empty(t, check("rolling deployment", f.deploy, 0).failures, "failed requests")
				check("crash of the server", f.crashServer, 0)
				check("loss of a host", f.loseHost, 0)
				check("pause of the proxy", f.pauseProxy, 0)
				check("pause of a host", f.pauseHost, 1)
				check("partition", f.partition, 0)
				f.checkExport()
			})
			t.Run("control", func(t *testing.T) {
				f := newFailover(t, binaries.Leasenode(t), s)
				f.serve(f.startSidecarReplica)
				harm := f.observe("rolling deployment", f.deploy)
				assert.NotEmpty(t, harm.lost, "lost notes")
				assert.Greater(t, harm.lateTicks, 1, "late ticks")
			})
		})
	}
}

// deploy replaces each replica. It begins with the leader, which is the order that can move the key most often.
func (f *failover) deploy(leader run) {
	for i := range replicaCount {
		slot := (leader.slot + i) % replicaCount
		f.stopReplica(slot)
		f.replace(slot)
	}
}

func (f *failover) crashServer(leader run) {
	require.NoError(f.t, syscall.Kill(leader.pid, syscall.SIGKILL))
}

// loseHost pauses the processes before it kills them, so that none can react to the exit of another.
func (f *failover) loseHost(leader run) {
	processes, _ := f.replicas[leader.slot].Tree()
	signalAll(processes, syscall.SIGSTOP)
	signalAll(processes, syscall.SIGKILL)
	f.awaitSuccessor(leader)
	f.replace(leader.slot)
}

func (f *failover) pauseProxy(leader run) {
	processes, _ := f.replicas[leader.slot].Tree()
	f.pause(leader, processes[:1])
}

func (f *failover) pauseHost(leader run) {
	processes, _ := f.replicas[leader.slot].Tree()
	f.pause(leader, processes)
}

// pause resumes the processes in reverse, so that the server runs before the guard can kill it.
func (f *failover) pause(leader run, processes []*os.Process) {
	signalAll(processes, syscall.SIGSTOP)
	defer func() {
		slices.Reverse(processes)
		signalAll(processes, syscall.SIGCONT)
	}()
	assert.NotEqual(f.t, leader.slot, f.awaitSuccessor(leader).slot)
}

func (f *failover) partition(leader run) {
	f.links[leader.slot].Set(faults.LinkState{Cut: true})
	assert.NotEqual(f.t, leader.slot, f.awaitSuccessor(leader).slot)
	f.links[leader.slot].Set(faults.LinkState{})
}

func signalAll(processes []*os.Process, signal syscall.Signal) {
	for _, process := range processes {
		_ = process.Signal(signal) // a short-lived one may have exited
	}
}

// checkExport returns to a plain file, if the guide does.
func (f *failover) checkExport() {
	if f.server.query == "" {
		return
	}
	for slot := range replicaCount {
		f.stopReplica(slot)
	}
	f.operator.shell(f.block("leasenode database export"))
	notes, err := selectStrings(filepath.Join(f.operator.dir, f.server.database), f.server.query)
	require.NoError(f.t, err)
	assert.Subset(f.t, notes, f.client.acknowledged)
	f.t.Logf("the export has %d notes, of which %d were acknowledged", len(notes), len(f.client.acknowledged))
}
