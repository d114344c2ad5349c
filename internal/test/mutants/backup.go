package mutants

// restores are mutants of the plan of a restore.
func restores() []Mutant {
	return []Mutant{
		{
			Name: "empty-restore-guesses-hold-off",
			Rule: "a restore without a backup does not guess how long the old leases last",
			Edits: []Edit{{
				File: "admin/backup/restore.go",
				Old:  "if o.HoldOff == nil {",
				New:  "if false {",
			}},
			Package: "./admin/backup",
			Test:    "TestRestoreWithoutABackupNeedsAHoldOff",
		},
		{
			Name: "clients-follow-a-trial",
			Rule: "clients do not switch to a cluster that only tests a backup",
			Edits: []Edit{{
				File: "admin/backup/restore.go",
				Old:  "if !o.Trial {",
				New:  "if true {",
			}},
			Package: "./admin/backup",
			Test:    "TestRestoreOfATrialHasNoPredecessors",
		},
	}
}
