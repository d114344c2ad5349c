package mutants

// health are mutants that each remove one input of a replica's health.
func health() []Mutant {
	without := func(input, old, replacement, test string) Mutant {
		return Mutant{
			Name:    "health-without-" + input,
			Rule:    "a fault in one replica stays there, and a shared fault moves nothing",
			Edits:   []Edit{{File: "proxy/health.go", Old: old, New: replacement}},
			Package: "./proxy",
			Test:    test,
		}
	}
	const seeds = "TestHealthSeeds"
	return []Mutant{
		without("application", "note(health.Application, app.ErrUnhealthy)", "", seeds+"/.*application-error-on-1"),
		without("silence", "note(health.Silence, errSilent)", "", seeds+"/.*application-hang-on-1"),
		without("disk", "h.disk.fault(p.now())", "error(nil)", seeds+"/.*disk-error-on-1"),
		without("store", "h.store.fault(p.now())", "nil", seeds+"/.*store-error-on-1"),
		without("cluster", "membership.Err", "nil", seeds+"/.*cluster-error-on-1"),
		without("probes", "in.Elapsed = elapsed",
			"in.Elapsed = elapsed\nfor i := range in.Peers { in.Peers[i].Reachable = true }", seeds+"/.*outbound-error-on-1"),
		without("probes-of-peers", "in.Elapsed = elapsed",
			"in.Elapsed = elapsed\nfor i := range in.Peers { in.Peers[i].Unreachable = nil }", seeds+"/.*inbound-error-on-1"),
		without("faults-of-peers", "in.Elapsed = elapsed",
			"in.Elapsed = elapsed\nfor i := range in.Peers { in.Peers[i].Faults = 0 }", seeds+"/.*cluster-error-on-3"),
		without("doubts-of-peers", "in.Elapsed = elapsed",
			"in.Elapsed = elapsed\nfor i := range in.Peers { in.Peers[i].Doubtful = 0 }", "TestSharedFaultOfTheApplicationMovesNothing"),
		without("slowness", "in.Slow |= health.Store", "", "TestSharedSlowStoreMovesNothing"),
		without("hang-timeout", "in.HangTimeout = p.HangTimeout", "", seeds+"/.*application-error-on-1"),
		without("overload-of-the-store", "in.Slow |= health.Store", "", seeds+"/.*store-follows-two-tenants"),
		without("overload-of-the-disk", "in.Slow |= health.Disk", "", seeds+"/.*disk-follows-one-tenant"),
		without("probation-of-peers", "in.Elapsed = elapsed",
			"in.Elapsed = elapsed\nfor i := range in.Peers { in.Peers[i].Probation = 0 }", seeds+"/.*check-follows-one-tenant"),
		without("followed-faults-of-peers", "in.Elapsed = elapsed",
			"in.Elapsed = elapsed\nfor i := range in.Peers { in.Peers[i].Followed = 0 }", "TestFaultThatHasFollowedItsTenantMovesNoOthers"),
		without("lost-leases", "in.Lost = health.Cluster", "", "TestRecurringFaultStopsAttractingTenants"),
	}
}
