package main

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
)

// These tests run a command only on the leader, under a real guard. See [proxied] for $RELAY.

func startLeaderProxy(t *testing.T, cluster clusterAccess, script string, flags ...string) *proxied {
	return startProxy(t, cluster, append(flags, fixedKeyFlag, "--", "sh", "-c", script)...)
}

func (p *proxied) awaitResponse(want string) {
	p.t.Helper()
	p.await(want, func() bool { return p.get(p.url+"/get") == want })
}

func TestLeaderCommandEndsBeforeItsSuccessorStarts(t *testing.T) {
	t.Parallel()
	type victim struct {
		*proxied
		command int // its PID
		route   route
	}
	for name, fault := range map[string]func(leader victim){
		"crash":        func(v victim) { _ = syscall.Kill(v.command, syscall.SIGKILL) },
		"hang":         func(v victim) { _ = syscall.Kill(v.command, syscall.SIGSTOP) },
		"shutdown":     func(v victim) { v.terminate(v.t) },
		"proxy killed": func(v victim) { v.signal(v.t, syscall.SIGKILL) },
		"proxy paused": func(v victim) { v.signal(v.t, syscall.SIGSTOP) },
		"partition":    func(v victim) { v.route.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			flags := []string{"--drain-timeout", "1s"}
			if name != "shutdown" {
				testsize.Full(t, "waits for a timeout")
				flags = append(flags, "--ttl", "4s")
			}
			t.Parallel()
			leaderRoute, standbyRoute := twoRoutes(t)
			if name == "hang" {
				flags = append(flags, "--hang-timeout", "4s")
			}
			leader := startLeaderProxy(t, leaderRoute, `trap "" TERM; setsid sleep 3000 & echo $$ $!; exec $RELAY`, flags...)
			leader.awaitResponse("200 main1")
			command, daemon := leader.pids()
			reportSurvivor := fmt.Sprintf(`kill -0 %d 2>/dev/null && echo survivor; echo epoch $LEASENODE_EPOCH; `, daemon)
			standby := startLeaderProxy(t, standbyRoute, reportSurvivor+"exec $RELAY", flags...)
			require.Equal(t, "200 main1", standby.get(standby.url+"/get"))
			require.Empty(t, standby.stdout.String(), "a standby must not run the command")

			fault(victim{leader, command, leaderRoute})
			standby.await("the standby runs the command", func() bool { return strings.Contains(standby.stdout.String(), "epoch") })
			require.Equal(t, "epoch 2\n", standby.stdout.String())
			standby.awaitResponse("200 main2")
		})
	}
}

// The TTL is an hour, so each run needs the release of the one before.
func TestLeaderCommandRestartsWithoutLeakingDescriptors(t *testing.T) {
	t.Parallel()
	p := startLeaderProxy(t, startNode(t), `echo $$; exec $RELAY`, "--ttl", "1h")
	pipes := func() (n int) {
		dir := fmt.Sprintf("/proc/%d/fd/", p.cmd.Process.Pid)
		entries, _ := os.ReadDir(dir)
		for _, entry := range entries {
			if target, _ := os.Readlink(dir + entry.Name()); strings.HasPrefix(target, "pipe:") {
				n++
			}
		}
		return n
	}
	p.awaitResponse("200 main1")
	before := pipes()
	require.Positive(t, before)
	var command int
	_, err := fmt.Sscan(p.stdout.String(), &command)
	require.NoError(t, err)
	require.NoError(t, syscall.Kill(command, syscall.SIGKILL))
	p.awaitResponse("200 main2")
	require.Equal(t, before, pipes())
	p.terminate(t)
	require.Equal(t, 0, p.finish(t).code)
}

// Many servers take a second SIGTERM for an order to quit without saving.
func TestLeaderCommandGetsOneSIGTERMAtAnEviction(t *testing.T) {
	testsize.Full(t, "waits for a renewal")
	t.Parallel()
	const script = `(trap "" TERM; exec $RELAY) & trap "echo term" TERM; echo start; while :; do wait; done`
	p := startLeaderProxy(t, startNode(t), script, "--ttl", "4s")
	p.awaitResponse("200 main1")
	require.Zero(t, launch(t, "evict", "tenants/main", "--epoch", "1", p.cmd.Args[2], p.cmd.Args[3]).finish(t).code)
	p.awaitResponse("200 main2")
	require.Equal(t, "start\nterm\nstart\n", p.stdout.String())
}

func TestLeaderCommandGetsOnlyTheDatabaseOfItsGrant(t *testing.T) {
	t.Parallel()
	inherited := []string{"A=1", "LEASENODE_DATABASE=/inherited"}
	require.Equal(t, []string{"A=1"}, withDatabase(inherited, ""))

	store := t.TempDir()
	p := startLeaderProxy(t, startNode(t), `test -s "$LEASENODE_DATABASE" && exec $RELAY`, "--sqlite", store)
	p.await("the log names what is missing", func() bool {
		return strings.Contains(p.stderr.String(), "has not opened its database")
	})
}

func TestLeaderSendsNothingToAnotherProcessOnItsPort(t *testing.T) {
	t.Parallel()
	cluster := startNode(t)
	p := launchProxy(t, cluster, "--ttl", testsize.Pick("2s", "1h"), fixedKeyFlag, "--", "sh", "-c", "echo started; exec sleep 3000")
	p.await("the command runs", func() bool { return p.stdout.String() != "" })
	p.listen()
	logs := func(hint string) { p.await(hint, func() bool { return strings.Contains(p.stderr.String(), hint) }) }
	logs("is not one of its processes")
	if !testing.Short() { // the proxy gives up only after a time that depends on the TTL
		logs("port is taken")
		require.Contains(t, p.get(p.url+"/get"), "503 leasenode proxy: the command's port is taken")
	}
	require.Empty(t, p.seen.String())
	require.Equal(t, "started\n", p.stdout.String())
}

func TestProxyRejectsACommandThatCannotWork(t *testing.T) {
	t.Parallel()
	proxy := []string{"proxy", "--service", "s", "--listen", ":8080", "--key", "main", "--"}
	result := launch(t, append(proxy, "sh", "-c", `app "$LEASENODE_DATABASE"`)...).finish(t)
	require.Equal(t, exitUsage, result.code)
	require.Contains(t, result.stderr, "requires --sqlite")
	require.Equal(t, 127, launch(t, append(proxy, "no-such-program")...).finish(t).code)
}
