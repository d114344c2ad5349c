package mutants

// operators are mutants of eviction, retirement and restore. State machine tests catch most of
// them, faster and more reliably than a simulation.
func operators() []Mutant {
	const (
		state   = "./fsm"
		rules   = "fsm/apply.go"
		admin   = "fsm/admin.go"
		write   = "fsm/write.go"
		restore = "fsm/restore_apply.go"
		texts   = "TestScenarios"
		steps   = "TestRestoreInSteps"
	)
	return []Mutant{
		{
			Name: "evicted-lease-is-renewed",
			Rule: "a lease that was evicted is not renewed",
			Edits: []Edit{
				{
					File: rules,
					Old:  "!s.active() || s.record.Evicted {",
					New:  "!s.active() {",
				},
				{
					File: write,
					Old:  "case sameEpoch && undoesEviction:",
					New:  "case false && undoesEviction:",
				},
			},
			Package: state,
			Test:    texts,
		},
		{
			Name: "no-base-at-a-retirement",
			Rule: "a retired key never reuses an epoch",
			Edits: []Edit{
				{
					File: admin,
					Old:  "\tm.baseEpoch = max(m.baseEpoch, s.record.Epoch)\n",
					New:  "",
				},
				{
					File: write,
					Old:  " || c.before.record.Epoch > m.baseEpoch:",
					New:  ":",
				},
			},
			Package: state,
			Test:    texts,
		},
		{
			Name: "retire-lowers-base",
			Rule: "retiring one key does not let another reuse an epoch",
			Edits: []Edit{{
				File: admin,
				Old:  "max(m.baseEpoch, s.record.Epoch)",
				New:  "s.record.Epoch",
			}},
			Package: state,
			Test:    texts,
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
			Rule: "apply never retires a held key, even if the leader proposes it",
			Edits: []Edit{
				{
					File: admin,
					Old:  "case !s.record.ExpiredAt(now):",
					New:  "case false:",
				},
				{
					File: write,
					Old:  " || !c.before.record.ExpiredAt(m.now)",
					New:  "",
				},
			},
			Package: state,
			Test:    texts,
		},
		{
			Name: "retired-too-early",
			Rule: "apply retires no key that was used within the last minute, whatever the leader chose",
			Edits: []Edit{{
				File: admin,
				Old:  "now.Sub(s.record.LeaseUntil) < MinIdle",
				New:  "false",
			}},
			Package: state,
			Test:    texts,
		},
		{
			Name: "floor-is-retired",
			Rule: "apply retires a key with a forgotten floor only on request",
			Edits: []Edit{{
				File: admin,
				Old:  "case s.mutation.Mode != lease.RetireWithFloor && s.record.ForgottenAtEpoch > 0:",
				New:  "case false:",
			}},
			Package: state,
			Test:    texts,
		},
		{
			Name: "restored-with-old-epochs",
			Rule: "after a restore all keys continue above the epochs of the backup",
			Edits: []Edit{
				{
					File: restore,
					Old:  "\t\tr.Epoch = b.meta.baseEpoch\n",
					New:  "",
				},
				{
					File: write,
					Old:  "c.before != nil || record.Epoch != m.baseEpoch",
					New:  "c.before != nil",
				},
			},
			Package: state,
			Test:    steps,
		},
		{
			Name: "restored-epochs-not-checked",
			Rule: "a restore rejects epochs at or above the new base epoch",
			Edits: []Edit{{
				File: restore,
				Old:  "if r.Epoch >= b.meta.baseEpoch {",
				New:  "if false {",
			}},
			Package: state,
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
				File: restore,
				Old:  "m.restore.heldUntil = m.now.Add(m.restore.holdOff)",
				New:  "m.restore.heldUntil = m.now",
			}},
			Package: state,
			Test:    steps,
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
				File: restore,
				Old:  "case restoreAwaited, restoreLoading:\n\t\treturn 0, true",
				New:  "case restoreAwaited, restoreLoading:\n\t\treturn 0, false",
			}},
			Package: state,
			Test:    steps,
		},
		{
			Name: "restored-over-grants",
			Rule: "a cluster that has granted a lease rejects a restore",
			Edits: []Edit{{
				File: restore,
				Old:  "case m.keys > 0 || m.baseEpoch > 0:",
				New:  "case false:",
			}},
			Package: state,
			Test:    "TestRestoreRejections",
		},
	}
}
