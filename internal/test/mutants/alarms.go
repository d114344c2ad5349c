package mutants

// alarms are mutants of the rules that every stored alarm is delivered, never early, and that alarms yield to requests.
func alarms() []Mutant {
	const (
		calls    = "proxy/internal/alarm/tenant.go"
		waker    = "proxy/internal/alarm/waker.go"
		tenantdb = "proxy/internal/tenantdb"
	)
	mutant := func(name, rule, test string, edits ...Edit) Mutant {
		return Mutant{Name: "alarm-" + name, Rule: rule, Edits: edits, Package: "./proxy", Test: test}
	}
	return []Mutant{
		mutant("stored-without-a-note", "a note precedes an epoch's first upload that may change the alarms",
			"TestAlarmIsStoredOnlyAfterItsNote",
			Edit{File: tenantdb + "/upload.go", Old: "err := d.noteUpload(); err != nil", New: "err := error(nil); err != nil"}),
		mutant("notes-deleted-without-the-lease", "an owner deletes notes only if it has renewed its lease after listing them",
			"TestFormerOwnerDeletesNoNote",
			Edit{File: tenantdb + "/notes.go", Old: "held.Renew(ctx)", New: "ctx.Err()"}),
		{
			Name:    "alarm-notes-deleted-by-a-former-cluster",
			Rule:    "an owner deletes notes only if its cluster still has the store",
			Edits:   []Edit{{File: tenantdb + "/notes.go", Old: "err := t.store.confirmManifest(ctx)", New: "err := ctx.Err()"}},
			Package: "./" + tenantdb,
			Test:    "TestOwnerInAFormerClusterDeletesNoNote",
		},
		mutant("of-a-lost-peer-not-scanned", "the waker reads the notes when a peer has left",
			"TestAlarmSurvivesTheLossOfItsReplica",
			Edit{File: waker, Old: "slices.ContainsFunc(known, isGoneOrChanged)", New: "slices.ContainsFunc(known[:0], isGoneOrChanged)"}),
		mutant("long-overdue-not-scanned", "a scan wakes a tenant however long its alarm is overdue",
			"TestAlarmRingsAfterAnOutageOfAnyLength",
			Edit{File: waker, Old: "at.Sub(now) < Horizon", New: "now.Sub(at) < Horizon"}),
		mutant("of-an-exec-has-no-note", "a command that changes a database stores its note",
			"TestAlarmOfACommandRings",
			Edit{File: tenantdb + "/edit.go", Old: "withNote(ctx, e.held, alarms,", New: "withNote(ctx, e.held, Alarms{},"}),
		mutant("of-an-import-has-no-note", "an import stores its note",
			"TestAlarmOfACommandRings",
			Edit{File: tenantdb + "/import.go", Old: "t.withNote(ctx, held, snapshot.alarms,", New: "t.withNote(ctx, held, Alarms{},"}),
		mutant("rings-early", "no call precedes its alarm",
			"TestAlarmRingsOnTimeWhateverItsTenantHasDone",
			Edit{File: "proxy/internal/alarm/calls.go", Old: "next := later.First()", New: "next := later.First()\n" +
				"if !next.IsZero() && c.began.IsZero() { next = next.Add(-10 * time.Millisecond) }"}),
		mutant("rings-without-the-lease", "a call passes the same check of ownership as a request",
			"TestAlarmIsNotSentAfterTheLeaseHasEnded",
			Edit{File: calls, Old: "cmp.Or(route.Check(), err)", New: "err"},
			Edit{File: calls, Old: "err := route.Check(); err != nil", New: "err := error(nil); err != nil"}),
		mutant("creates-an-erased-tenant", "a start for a note fails if the tenant has no database",
			"TestAlarmNeverCreatesAnErasedTenant",
			Edit{File: waker, Old: "!t.database.IsNew()", New: "true"}),
		mutant("calls-not-paced", "calls leave a worker to the application's clients",
			"TestApplicationWithFourWorkersServesDuringSlowAlarms",
			Edit{File: calls, Old: "c.service.config.Pace.Begin(ctx)", New: "func() {}"}),
		mutant("waits-for-slow-calls", "a slow handler delays no other tenant's alarm",
			"TestSlowAlarmsDelayNoOtherTenantAndAreLogged",
			Edit{File: "proxy/internal/pace/background.go", Old: "harmless+1+harmless/growthDivisor", New: "min(32, harmless+1)"}),
		mutant("wait-after-a-crash-does-not-grow", "the wait after a crash grows, although no process remembers it",
			"TestAlarmThatCrashesTheApplicationWaitsEverLonger",
			Edit{File: "proxy/internal/core/quarantine.go", Old: "max(Quarantine(suspects), previous)", New: "Quarantine(suspects)"}),
		mutant("stored-without-a-note-by-a-proxy-without-the-flag", "whoever stores the table stores its note",
			"TestProxyWithoutAlarmsWarnsAndLeavesThemToTheNext",
			Edit{File: tenantdb + "/alarms.go", Old: "d.PlanStart(firstStart)", New: "if true {\nreturn nil\n}"}),
		mutant("of-a-copy-has-no-note", "an adoption trusts no note of a copy",
			"TestAlarmRingsAfterACopyWithoutItsNoteWasAdopted",
			Edit{File: tenantdb + "/notes.go", Old: "adoptions == nil", New: "true"}),
		mutant("unreadable-is-never-due", "a time that cannot be read counts as due",
			"TestAlarmThatCannotBeReadRingsOrIsOverdue",
			Edit{File: tenantdb + "/internal/local/alarms.go", Old: "at.Int64 = UnreadableTime", New: "at.Int64 = 4e12"}),
		{
			Name:    "alarm-beyond-the-first-is-not-read",
			Rule:    "the table is read again when the last known alarm is due",
			Edits:   []Edit{{File: tenantdb + "/internal/local/alarms.go", Old: "&& !hasExpired {", New: "&& (!hasExpired || true) {"}},
			Package: "./" + tenantdb,
			Test:    "TestPendingAlarmsAreReadOnlyAsTheyComeNear",
		},
		mutant("displaces-other-tenants", "a tenant that only an alarm has started displaces none that has had a request",
			"TestAlarmsRespectTheCapacity",
			Edit{File: calls, Old: "!next.IsZero() && next.Sub(call.Ended) < nearAlarm", New: "true"}),
	}
}
