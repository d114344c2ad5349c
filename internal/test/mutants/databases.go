package mutants

// databases are mutants of the rules by which a tenant's database passes from one owner to the next. Package tenantdb
// states those rules. Those that span several layers are tested with whole proxies.
func databases() []Mutant {
	const pkg = "./proxy"
	return []Mutant{
		{
			Name: "database-lease-checked-before-upload",
			Rule: "a response leaves only if the lease is held after its commits are stored",
			Edits: []Edit{
				{
					File: "proxy/output.go",
					Old:  "func (e *exchange) gate(b barriers) error {",
					New:  "func (e *exchange) gate(b barriers) error {\nchecked := e.checkOwnership()",
				},
				{File: "proxy/output.go", Old: "return e.checkOwnership()", New: "return checked"},
			},
			Package: pkg,
			Test:    "TestGateChecksTheLeaseAfterTheUpload",
		},
		{
			Name: "database-without-a-marker",
			Rule: "a new owner marks the version that it has restored, so that late uploads are ignored",
			Edits: []Edit{{
				File: "proxy/internal/tenantdb/manager.go",
				Old:  "err = d.markHead(ctx)",
				New:  "err = nil",
			}},
			Package: pkg,
			Test:    "TestRestoreDecidesTheFateOfALateUpload",
		},
		{
			Name: "database-deleted-without-the-lease",
			Rule: "an owner deletes an object only if it has renewed its lease after storing the replacement",
			Edits: []Edit{{
				File: "proxy/internal/tenantdb/tenant.go",
				Old:  "held.Renew(ctx)",
				New:  "ctx.Err()",
			}},
			Package: pkg,
			Test:    "TestDeletionNeedsTheLease",
		},
		{
			Name: "database-forgotten-and-restored",
			Rule: "an epoch that was declared erased is not restored",
			Edits: []Edit{{
				File: "proxy/internal/tenantdb/tenant.go",
				Old:  "t.list(ctx, held.ForgottenAtEpoch())",
				New:  "t.list(ctx, 0)",
			}},
			Package: "./proxy/internal/tenantdb",
			Test:    "TestForgetDuringAnUploadLeavesAnEmptyDatabase",
		},
	}
}
