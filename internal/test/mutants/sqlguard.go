package mutants

// guardFunctions are mutants of the PostgreSQL function leasenode_check.
func guardFunctions() []Mutant {
	return guardsOf("./holder/guard/realtest", "TestFunctionRejectsAFormerOwnerOnAnyConnection",
		"a former owner's call aborts its transaction", []guard{
			{"used-connection-raises-no-error", "../sqlguard/postgresql.sql", "true) = 'on' THEN", "true) <> 'off' THEN"},
			{"wait-disables-the-next-error", "../sqlguard/postgresql.sql", "'leasenode.return_epoch', 'off'", "'leasenode.return_epoch', 'on'"},
		})
}
