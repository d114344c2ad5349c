package mutants

// recoveries are mutants of the commands that create a cluster in place of another.
func recoveries() []Mutant {
	const aboveClock = "an init does not repeat the epochs of a lost cluster"
	return []Mutant{
		{
			Name: "setup-job-starts-at-one",
			Rule: aboveClock,
			Edits: []Edit{{
				File: "cmd/leasenode/kubernetes_init.go",
				Old:  "req.EpochFloor = max(req.EpochFloor, s.epochFloor)",
				New:  "req.EpochFloor = s.epochFloor",
			}},
			Package: "./cmd/leasenode",
			Test:    "TestKubernetesSetupStartsAboveTheClock",
		},
		{
			Name: "init-ignores-the-clock",
			Rule: aboveClock,
			Edits: []Edit{{
				File: "cmd/leasenode/init.go",
				Old:  "EpochFloor: clockEpoch(now), ",
				New:  "",
			}},
			Package: "./cmd/leasenode",
			Test:    "TestKubernetesSetupStartsAboveTheClock",
		},
		{
			Name: "plain-init-starts-at-one",
			Rule: aboveClock,
			Edits: []Edit{{
				File: "cmd/leasenode/init.go",
				Old:  `case cmd.Flags().Changed("epoch-floor"):`,
				New:  `case !cmd.Flags().Changed("above-clock"):`,
			}},
			Package: "./cmd/leasenode",
			Test:    "TestInitRepeatsNoEpochOfALostCluster",
		},
	}
}

// lockDeadlines are mutants of lock that let a command outlive a short lease.
func lockDeadlines() []Mutant {
	const pkg = "./cmd/leasenode"
	return guardsOf(pkg, "TestLockStopsItsCommandWithinEveryTTL", "the command is killed when a tenth of the TTL remains", []guard{
		{
			"lock-grace-has-a-minimum", "lock.go",
			"return r.margin() / 2 }", "return max(r.margin()/2, 100*time.Millisecond) }",
		},
	})
}
