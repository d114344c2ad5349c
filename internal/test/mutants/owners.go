package mutants

import (
	"cmp"
	"slices"
)

// owners are mutants of the code that acts under a lease.
func owners() []Mutant {
	return slices.Concat(clientMutants(), runMutants(), replicaMutants(), lockMutants(), gateMutants(), releaseMutants())
}

// inPackage sets the package of each mutant's test, unless it names one.
func inPackage(pkg string, mutants []Mutant) []Mutant {
	for i := range mutants {
		mutants[i].Package = cmp.Or(mutants[i].Package, pkg)
	}
	return mutants
}

// clientMutants break the rules of the Go client.
func clientMutants() []Mutant {
	return inPackage("./holder/client", []Mutant{
		{
			Name: "client-accepts-revealing-response",
			Rule: "the response that reveals a rollback is discarded",
			Edits: []Edit{
				{
					File: "holder/client/pinnedconn.go",
					Old:  "cmp.Or(c.rollbackError(sent.method), err)",
					New:  "cmp.Or(known, err)",
				},
				{
					File: "holder/client/pinnedconn.go",
					Old:  "err := c.conns.pin.receive(",
					New:  "known := c.rollbackError(sent.method)\n\terr := c.conns.pin.receive(",
				},
			},
			Test: "TestPinnedConnAcceptsNothingFromARollbackOn",
		},
		{
			Name: "client-sends-after-rollback",
			Rule: "no lease operation is sent after a rollback",
			Edits: []Edit{{
				File: "holder/client/pinnedconn.go",
				Old:  "\tc.conns.refreshPin(ctx)\n\treturn c.rollbackError(method)",
				New:  "\tc.conns.refreshPin(ctx)\n\treturn nil",
			}},
			Test: "TestPinnedConnAcceptsNothingFromARollbackOn",
		},
		{
			Name: "client-trusts-open-stream",
			Rule: "each message of a stream is checked against the pin",
			Edits: []Edit{{
				File: "holder/client/pinnedconn.go",
				Old:  "return s.conn.checkResponse(s.sent, stamp{clusterID: wire.ClusterIDOf(header)}, err)",
				New:  "_ = header\n\treturn err",
			}},
			Test: "TestPinnedConnAcceptsNothingFromARollbackOn",
		},
		{
			Name:  "client-names-no-cluster",
			Rule:  "each request names the pinned cluster",
			Edits: []Edit{{File: "holder/client/pinnedconn.go", Old: "{Expected: sent.pin.id}", New: "{}"}},
			Test:  "TestPinnedConnAcceptsNothingFromARollbackOn",
		},
		{
			Name:  "client-follows-any-cluster",
			Rule:  "the pin moves only to a restored cluster",
			Edits: []Edit{{File: "holder/client/pin.go", Old: "rejection.Successor && requested", New: "requested"}},
			Test:  "TestPinFollowsOnlyASuccessorOfItsCluster",
		},
		{
			Name:  "client-follows-any-restore",
			Rule:  "the pin moves only to a restore of the pinned cluster",
			Edits: []Edit{{File: "holder/client/pin.go", Old: "requested == p.state.id", New: "requested != \"\""}},
			Test:  "TestPinFollowsOnlyASuccessorOfItsCluster",
		},
		{
			Name: "client-held-hides-lost-grant",
			Rule: "a wait is not rejected while a lost response may have been a grant",
			Edits: []Edit{{
				File: "holder/client/wait_outcome.go",
				Old:  "o.latest == resultHeld && o.unknownErr == nil",
				New:  "o.latest == resultHeld",
			}},
			Test: "TestWaitIsCertainlyHeldOnlyAfterANewerPoll",
		},
	})
}

// runMutants break the rules of the holder's Run.
func runMutants() []Mutant {
	return inPackage("./holder", []Mutant{
		{
			Name:  "run-trusts-its-timer",
			Rule:  "Run reads the clock when the work returns",
			Edits: []Edit{{File: "holder/run.go", Old: "\t_ = l.Check()\n", New: ""}},
			Test:  "TestRunReportsAFenceThatNoTimerHasNoticed",
		},
		{
			Name:  "run-sleeps-through-suspend",
			Rule:  "the hard deadline is at most a second late after a suspend",
			Edits: []Edit{{File: "holder/run_deadline.go", Old: "min(left, maxSleep)", New: "left"}},
			Test:  "TestHardDeadlineFiresSoonAfterASuspend",
		},
	})
}

// replicaMutants break the rules of package ondemand.
func replicaMutants() []Mutant {
	return inPackage("./holder/ondemand", []Mutant{
		{
			Name: "replica-start-ignores-fence",
			Rule: "a fence cancels the start of its key",
			Edits: []Edit{{
				File: "holder/ondemand/activation.go",
				Old:  "context.WithCancelCause(l.Context())",
				New:  "context.WithCancelCause(context.Background())",
			}},
			Test: "TestFenceCancelsStart",
		},
		{
			Name: "replica-stops-waiting-for-work",
			Rule: "a key is released only after its Work has returned",
			Edits: []Edit{{
				File: "holder/ondemand/activation.go",
				Old:  "defer working.Wait()",
				New: "defer func() {\n" +
					"returned := make(chan struct{})\n" +
					"go func() { working.Wait(); close(returned) }()\n" +
					"select {\ncase <-returned:\ncase <-time.After(a.replica.config.HookTimeout):\n}\n" +
					"}()",
			}},
			Test: "TestKeyIsHeldWhileItsUserOutlastsEveryTimeLimit",
		},
	})
}

// lockMutants break the rules of lock and its guard.
func lockMutants() []Mutant {
	return inPackage("./cmd/leasenode/internal/supervisor", []Mutant{
		{
			Name: "lock-leaves-daemon",
			Rule: "a run lasts until the processes outside its group have exited too",
			Edits: []Edit{{
				File: "cmd/leasenode/internal/supervisor/process_tree.go",
				Old:  "t.statuses == nil && isGroupGone(t.group)",
				New:  "t.state == groupGone",
			}},
			Test: "TestRunEndsEveryProcess",
		},
		{
			Name: "guard-death-spares-the-group",
			Rule: "the kernel kills the command's process group when the guard dies",
			Edits: []Edit{{
				File: "cmd/leasenode/internal/supervisor/group_linux.go",
				Old:  "unix.F_SETOWN, -group)",
				New:  "unix.F_SETOWN, group)",
			}},
			Test: "TestKernelEndsTheGroupOfADeadGuard",
		},
		{
			Name: "guard-death-can-be-ignored",
			Rule: "the kernel kills the command's process group when the guard dies",
			Edits: []Edit{{
				File: "cmd/leasenode/internal/supervisor/group_linux.go",
				Old:  "unix.F_SETSIG, int(unix.SIGKILL))",
				New:  "unix.F_SETSIG, int(unix.SIGTERM))",
			}},
			Test: "TestKernelEndsTheGroupOfADeadGuard",
		},
		{
			Name: "lock-spares-overdue-guard",
			Rule: "a guard that does not end a fenced command is killed",
			Edits: []Edit{{
				File: "cmd/leasenode/internal/supervisor/fence.go",
				Old:  "\t_ = g.cmd.Process.Kill()\n",
				New:  "",
			}},
			Test: "TestRunEndsEveryProcess",
		},
		{
			Name: "lock-waits-after-loss",
			Rule: "after a loss, a paused guard does not get the rest of the lease",
			Edits: []Edit{{
				File: "cmd/leasenode/internal/supervisor/fence.go",
				Old:  "g.backstop.leftAfterLoss(",
				New:  "g.backstop.left(",
			}},
			Test: "TestRunEndsEveryProcess",
		},
		{
			Name: "lock-misses-suspend",
			Rule: "lock's clock counts a suspend",
			Edits: []Edit{
				{
					File: "cmd/leasenode/internal/supervisor/spawn.go",
					Old:  "\"github.com/leasenode/leasenode/holder\"",
					New:  "\"github.com/leasenode/leasenode/lease\"",
				},
				{
					File: "cmd/leasenode/internal/supervisor/spawn.go",
					Old:  "holder.NewClock()",
					New:  "lease.NewSystemClock()",
				},
			},
			Test: "TestClockOfLockCountsSuspend",
		},
		{
			Name: "lock-guard-misses-suspend",
			Rule: "the guard's clock counts a suspend",
			Edits: []Edit{
				{
					File: "cmd/leasenode/internal/supervisor/supervisor.go",
					Old:  "\"github.com/leasenode/leasenode/holder\"",
					New:  "\"github.com/leasenode/leasenode/lease\"",
				},
				{
					File: "cmd/leasenode/internal/supervisor/supervisor.go",
					Old:  "holder.NewClock()",
					New:  "lease.NewSystemClock()",
				},
			},
			Test: "TestClockOfTheGuardCountsSuspend",
		},
	})
}

// gateMutants break the rules of the proxy's gate.
func gateMutants() []Mutant {
	return inPackage("./proxy", []Mutant{
		{
			Name:  "gate-passes-stream-header",
			Rule:  "the header of a stream waits for its commits",
			Edits: []Edit{{File: "proxy/output.go", Old: "e.gate(commits)", New: "e.gate(barriers{})"}},
			Test:  "TestGateHoldsWritesAndReadsUntilTheUpload",
		},
		{
			Name: "gate-passes-trailers",
			Rule: "the end of a response passes the gate too",
			Edits: []Edit{{
				File: "proxy/output.go",
				Old:  "b.gate(part.waitsFor); err != nil {",
				New:  "b.gate(part.waitsFor); err != nil && len(part.data) > 0 {",
			}},
			Test: "TestGateChecksTheLeaseAfterTheUpload",
		},
		{
			Name: "gate-passes-late-body",
			Rule: "a short body waits for the commits that follow its header",
			Edits: []Edit{
				{
					File: "proxy/output.go",
					Old:  "\tbody, err := io.ReadAll(appBody{e})\n",
					New:  "\tcommits := e.currentBarriers()\n\tbody, err := io.ReadAll(appBody{e})\n",
				},
				{File: "proxy/output.go", Old: "e.gate(e.currentBarriers())", New: "e.gate(commits)"},
			},
			Test: "TestGateHoldsWritesAndReadsUntilTheUpload",
		},
		{
			Name: "gate-passes-read-ahead",
			Rule: "output that was read ahead waits for its own commits",
			Edits: []Edit{{
				File: "proxy/output.go",
				Old:  "err: r.rest.err, waitsFor: r.rest.waitsFor}",
				New:  "err: r.rest.err}",
			}},
			Test: "TestGateHoldsAWriteThatCommitsDuringAnotherUpload",
		},
		{
			Name: "upload-covers-later-commits",
			Rule: "an upload stores only the commits from before it began",
			Edits: []Edit{{
				File: "proxy/internal/tenantdb/upload.go",
				Old:  "d.storedState = u.state",
				New:  "d.storedState, _ = d.copy.State()",
			}},
			Test: "TestGateHoldsAWriteThatCommitsDuringAnotherUpload",
		},
		{
			Name: "gate-passes-errors",
			Rule: "a response with an error status waits for its commits",
			Edits: []Edit{{
				File: "proxy/output.go",
				Old:  "\tfor _, barrier := range b {",
				New:  "\tif e.appResponse.StatusCode >= 400 {\n\t\tb = barriers{}\n\t}\n\tfor _, barrier := range b {",
			}},
			Test: "TestGateHoldsWritesAndReadsUntilTheUpload",
		},
		{
			Name: "gate-checks-one-key",
			Rule: "a response needs each of its keys",
			Edits: []Edit{{
				File: "proxy/output.go",
				Old:  "range e.routes {\n\t\tif err",
				New:  "range e.routes[:min(1, len(e.routes))] {\n\t\tif err",
			}},
			Test: "TestExchangeChecksEachOfItsKeys",
		},
		{
			Name:  "gate-reuses-after-stream",
			Rule:  "a streamed body cannot become the next request",
			Edits: []Edit{{File: "proxy/exchange.go", Old: "e.request.isStreamed() || bytes", New: "bytes"}},
			Test:  "TestConnectionsAreReusedOnlyWhileTheServerKeepsThemOpen",
		},
		{
			Name: "gate-sends-unchecked",
			Rule: "a request is sent only while its key may respond",
			Edits: []Edit{{
				File: "proxy/exchange.go",
				Old:  "e.checkOwnership(); err != nil {",
				New:  "e.checkOwnership(); false {",
			}},
			Test: "TestExchangeChecksEachOfItsKeys",
		},
	})
}

// releaseMutants break the rules of the proxy's releases.
func releaseMutants() []Mutant {
	return inPackage("./proxy", []Mutant{
		{
			Name: "proxy-ignores-unanswered-request",
			Rule: "a request that is cut before its header starts the grace period",
			Edits: []Edit{{
				File: "proxy/exchange.go",
				Old:  "err == nil || errors.Is(err, httponce.ErrMaybeExecuted)",
				New:  "err == nil",
			}},
			Test: "TestGracePeriodDelaysOnlyAKeyThatWasCut",
		},
		{
			Name: "proxy-ignores-broken-body",
			Rule: "a broken body starts the grace period",
			Edits: []Edit{{
				File: "proxy/output.go",
				Old:  "errors.Is(err, io.EOF) && !b.upgraded() {\n\t\tb.pending",
				New:  "err != nil && !b.upgraded() {\n\t\tb.pending",
			}},
			Test: "TestGracePeriodDelaysOnlyAKeyThatWasCut",
		},
		{
			Name: "proxy-ignores-closed-socket",
			Rule: "a WebSocket that the application closes starts the grace period",
			Edits: []Edit{{
				File: "proxy/output.go",
				Old:  "io.EOF) && !b.upgraded() {\n\t\tb.pending",
				New:  "io.EOF) {\n\t\tb.pending",
			}},
			Test: "TestGracePeriodDelaysOnlyAKeyThatWasCut",
		},
		{
			Name: "proxy-trusts-closed-port",
			Rule: "a closed port does not prove that an unknown server has exited",
			Edits: []Edit{{
				File: "proxy/internal/app/server.go",
				Old:  "if s != nil && s.haveExited == nil {\n",
				New:  "if s != nil && s.haveExited == nil {\n\t\tif a.refusesConnections() {\nreturn true\n}\n",
			}},
			Package: "./proxy/internal/app",
			Test:    "TestExitIsConfirmedOnlyWithProof",
		},
		{
			Name:    "proxy-ignores-running-server",
			Rule:    "a closed port does not prove that a known server has exited",
			Edits:   []Edit{{File: "proxy/internal/app/server.go", Old: "(s == nil || s.haveExited()) && a.ref", New: "a.ref"}},
			Package: "./proxy/internal/app",
			Test:    "TestExitIsConfirmedOnlyWithProof",
		},
		{
			Name:    "proxy-ignores-open-port",
			Rule:    "an exit is confirmed only if the port is closed",
			Edits:   []Edit{{File: "proxy/internal/app/server.go", Old: " && a.refusesConnections()\n", New: "\n"}},
			Package: "./proxy/internal/app",
			Test:    "TestExitIsConfirmedOnlyWithProof",
		},
		{
			Name: "proxy-trusts-silent-port",
			Rule: "only a refused connection shows that a port is closed",
			Edits: []Edit{{
				File: "proxy/internal/app/server.go",
				Old:  "return errors.Is(err, syscall.ECONNREFUSED)",
				New:  "return err != nil",
			}},
			Package: "./proxy/internal/app",
			Test:    "TestExitIsConfirmedOnlyWithProof",
		},
		{
			Name: "proxy-dials-ended-server",
			Rule: "a server that has ended gets no connection",
			Edits: []Edit{{
				File: "proxy/internal/app/server.go",
				Old:  "context.Cause(s.alive); cause != nil",
				New:  "context.Cause(s.alive); false",
			}},
			Package: "./proxy/internal/app",
			Test:    "TestServerThatHasEndedGetsNoConnection",
		},
		{
			Name: "proxy-releases-unkilled-start",
			Rule: "the lease of a failed start expires unless its command has exited",
			Edits: []Edit{{
				File: "proxy/tenant.go",
				Old:  "inst.startTentatively(ctx, l, t); err != nil {\n\t\t\tinst.closeTenant(ctx, t)",
				New:  "inst.startTentatively(ctx, l, t); err != nil {\n\t\t\tinst.closeDatabase(ctx, t)",
			}},
			Test: "TestLeaderStartThatSurvivesSIGKILLLosesItsLeaseByExpiry",
		},
	})
}
