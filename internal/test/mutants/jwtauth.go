package mutants

// tokenSubjects are mutants of package jwtauth that let a token pass for a certificate.
func tokenSubjects() []Mutant {
	return guardsOf("./node/internal/jwtauth", "TestSubjectCannotPassForCertificate",
		"without a prefix, a token's subject cannot look like a certificate's name", []guard{
			{"subject-passes-for-common-name", "verifier.go", `!strings.Contains(subject, ":") || `, ""},
			{"subject-passes-for-uri", "verifier.go", ` || strings.Contains(subject, "://")`, ""},
		})
}
