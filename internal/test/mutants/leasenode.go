package mutants

// recoveries are mutants of the commands that create a cluster in place of another.
func recoveries() []Mutant {
	const aboveClock = "an automatic init does not repeat the epochs of a lost cluster"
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
	}
}
