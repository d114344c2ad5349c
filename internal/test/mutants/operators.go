package mutants

// operators are mutants of eviction, retirement and restore. State machine tests catch most of
// them, faster and more reliably than a simulation.
//
// To retire a key is to delete its record. A key without a record starts above the cluster's "base epoch", which
// retirements and restores raise so that no epoch repeats. The "hold-off" is the pause in grants after a restore.
//
// The state machine enforces some rules twice: where it applies a request, and as an invariant of every write. A mutant
// of such a rule has a second edit, in invariantsFile, which disables the invariant.
func operators() []Mutant {
	const (
		fsmPackage     = "./fsm"
		applyFile      = "fsm/apply.go"
		adminFile      = "fsm/admin.go"
		invariantsFile = "fsm/write.go"
		restoreFile    = "fsm/restore_apply.go"
		scenariosTest  = "TestScenarios"
		restoreTest    = "TestRestoreInSteps"
	)
	return []Mutant{
		{
			Name: "evicted-lease-is-renewed",
			Rule: "a lease that was evicted is not renewed",
			Edits: []Edit{
				{
					File: applyFile,
					Old:  "!s.active() || s.record.Evicted {",
					New:  "!s.active() {",
				},
				{
					File: invariantsFile,
					Old:  "case sameEpoch && undoesEviction:",
					New:  "case false && undoesEviction:",
				},
			},
			Package: fsmPackage,
			Test:    scenariosTest,
		},
		{
			Name: "no-base-at-a-retirement",
			Rule: "a retired key never reuses an epoch",
			Edits: []Edit{
				{
					File: adminFile,
					Old:  "\tm.baseEpoch = max(m.baseEpoch, s.record.Epoch)\n",
					New:  "",
				},
				{
					File: invariantsFile,
					Old:  " || c.before.record.Epoch > m.baseEpoch:",
					New:  ":",
				},
			},
			Package: fsmPackage,
			Test:    scenariosTest,
		},
		{
			Name: "retire-lowers-base",
			Rule: "retiring one key does not let another reuse an epoch",
			Edits: []Edit{{
				File: adminFile,
				Old:  "max(m.baseEpoch, s.record.Epoch)",
				New:  "s.record.Epoch",
			}},
			Package: fsmPackage,
			Test:    scenariosTest,
		},
		{
			Name: "newest-keys-are-retired",
			Rule: "near a limit, the leader retires the keys that have been free longest",
			Edits: []Edit{{
				File: "raftnet/retire_capacity.go",
				Old:  "return k.Since < o.cutoff",
				New:  "return k.Since > o.cutoff",
			}},
			Package: "./raftnet",
			Test:    "TestRetirementTakesKeysThatWereFreeLongest",
		},
		{
			Name: "held-key-is-retired",
			Rule: "a held key is never retired, even if the leader proposes it",
			Edits: []Edit{
				{
					File: adminFile,
					Old:  "case !s.record.ExpiredAt(now):",
					New:  "case false:",
				},
				{
					File: invariantsFile,
					Old:  " || !c.before.record.ExpiredAt(m.now)",
					New:  "",
				},
			},
			Package: fsmPackage,
			Test:    scenariosTest,
		},
		{
			Name: "retired-too-early",
			Rule: "a key that was used within the last minute is not retired, whatever the leader chose",
			Edits: []Edit{{
				File: adminFile,
				Old:  "now.Sub(s.record.LeaseUntil) < MinIdle",
				New:  "false",
			}},
			Package: fsmPackage,
			Test:    scenariosTest,
		},
		{
			Name: "floor-is-retired",
			Rule: "a permanent record is retired only with RetireWithFloor",
			Edits: []Edit{{
				File: adminFile,
				Old:  "case s.mutation.Mode != lease.RetireWithFloor && s.record.Permanent():",
				New:  "case false:",
			}},
			Package: fsmPackage,
			Test:    scenariosTest,
		},
		{
			Name: "restored-with-old-epochs",
			Rule: "after a restore all keys continue above the epochs of the backup",
			Edits: []Edit{
				{
					File: restoreFile,
					Old:  "\t\tr.Epoch = b.meta.baseEpoch\n",
					New:  "",
				},
				{
					File: invariantsFile,
					Old:  "c.before != nil || record.Epoch != m.baseEpoch",
					New:  "c.before != nil",
				},
			},
			Package: fsmPackage,
			Test:    restoreTest,
		},
		{
			Name: "restored-epochs-not-checked",
			Rule: "a restore rejects epochs at or above the new base epoch",
			Edits: []Edit{{
				File: restoreFile,
				Old:  "if r.Epoch >= b.meta.baseEpoch {",
				New:  "if false {",
			}},
			Package: fsmPackage,
			Test:    "TestRestoreRejections",
		},
		{
			Name: "restored-without-the-time",
			Rule: "a second restore of a backup does not reuse the epochs of the first",
			Edits: []Edit{{
				File: "admin/backup/restore.go",
				Old:  "begin.BaseEpoch = max(highest+o.Jump, clockEpoch(o.Now))",
				New:  "begin.BaseEpoch = highest + 1_000_000_000",
			}},
			Test: "TestRestorePreservesExclusionAndEpochs",
		},
		{
			Name: "no-hold-off",
			Rule: "nothing is granted after a restore until the holders of the old cluster have stopped",
			Edits: []Edit{{
				File: restoreFile,
				Old:  "m.restore.heldUntil = m.now.Add(m.restore.holdOff)",
				New:  "m.restore.heldUntil = m.now",
			}},
			Package: fsmPackage,
			Test:    restoreTest,
		},
		{
			Name: "restore-with-stale-clock",
			Rule: "the time before a restore does not count toward its hold-off",
			Edits: []Edit{{
				File: "raftnet/requests.go",
				Old:  "stamp := fsm.Stamp{Reading: l.reading(n.cfg.Clock.Monotonic()),",
				New:  "stale, _ := n.cfg.FSM.Clock()\n\tstamp := fsm.Stamp{Reading: stale,",
			}},
			Package: "./raftnet",
			Test:    "TestHoldOffStartsWhenTheRestoreEnds",
		},
		{
			Name: "granted-during-a-restore",
			Rule: "nothing is granted before the last entry of a restore",
			Edits: []Edit{{
				File: restoreFile,
				Old:  "case restoreAwaited, restoreLoading:\n\t\treturn 0, true",
				New:  "case restoreAwaited, restoreLoading:\n\t\treturn 0, false",
			}},
			Package: fsmPackage,
			Test:    restoreTest,
		},
		{
			Name: "restored-over-grants",
			Rule: "a cluster that has granted a lease rejects a restore",
			Edits: []Edit{{
				File: restoreFile,
				Old:  "case m.keys > 0 || m.baseEpoch > 0:",
				New:  "case false:",
			}},
			Package: fsmPackage,
			Test:    "TestRestoreRejections",
		},
	}
}
