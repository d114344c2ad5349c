package mutants

// renewals are mutants of the state machine's renewal buffer.
func renewals() []Mutant {
	const buffer = "fsm/renewalbuffer.go"
	return []Mutant{
		{
			Name: "eviction-drops-renewals", Rule: "renewals that leave the buffer are written to their record",
			Edits:   []Edit{{buffer, "b.set(b.loaded[c.key()], merged)", "_ = merged"}},
			Package: "./fsm", Test: "TestRenewalBufferEvictsExcessAndExpiredLeases",
		},
		{
			Name: "acquire-ignores-buffered-renewal", Rule: "a buffered renewal keeps other owners out",
			Edits: []Edit{{
				"fsm/apply.go", "\treturn b.record(m.Key)\n",
				"\tif _, changed := b.latest[m.Key]; m.Op == lease.OpAcquire && !changed {\n" +
					"r, err := b.base.(*writeBuffer).load(m.Key)\nreturn r.current, err\n}\nreturn b.record(m.Key)\n",
			}},
			Package: "./fsm", Test: "TestRenewalBufferIsInvisible",
		},
	}
}
