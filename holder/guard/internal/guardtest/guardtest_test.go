package guardtest_test

import (
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/guard/internal/guardtest"
)

func TestMemoryConformance(t *testing.T) {
	m := guardtest.NewMemory()
	subject := guardtest.ForGuard(func() guardtest.Guard { return m })
	for _, failure := range guardtest.Run(t.Context(), subject) {
		t.Errorf("%s: %v", failure.Check, failure.Err)
	}
}

// Every check must catch a broken guard, and broken guards must pass unrelated checks.
func TestBrokenGuardsAreCaught(t *testing.T) {
	const (
		older      = "an older token is rejected after a newer one"
		afterEqual = "an older token is rejected after an equal one"
		rejected   = "a rejected write does not change the stored token"
		keys       = "similar keys are independent"
		numbers    = "epochs are compared as numbers"
		restored   = "the epochs of a restored cluster supersede earlier ones"
		invalid    = "an invalid token is rejected and not stored"
		restart    = "the newest token survives a process restart"
		processes  = "the newest token is known to every process"
		slow       = "a slow write by an older owner does not overwrite a newer write"
		waiting    = "a blocked write is rejected if a newer one overtakes it"
		race       = "the newest of many concurrent writers wins"
	)
	cases := map[string]struct{ fail, pass []string }{
		"ChecksNothing":           {[]string{older, afterEqual}, []string{invalid}},
		"ChecksWithoutLock":       {[]string{slow}, []string{older, afterEqual, restart}},
		"ChecksBeforeItWaits":     {[]string{waiting}, []string{older, afterEqual, slow}},
		"SharesKeys":              {[]string{keys}, []string{older, slow, race}},
		"ForgetsAtRestart":        {[]string{restart, processes, race}, []string{older, afterEqual, numbers}},
		"ComparesAsText":          {[]string{numbers, restored}, []string{older, afterEqual, slow}},
		"ComparesAsFloats":        {[]string{numbers}, []string{older, restored, slow}},
		"AdmitsOlderAfterEqual":   {[]string{afterEqual}, []string{older, numbers, restored}},
		"RemembersWhatItRejected": {[]string{rejected}, []string{slow, numbers}},
		"RejectsEqual":            {[]string{afterEqual, rejected}, []string{older, numbers}},
		"TakesAnyToken":           {[]string{invalid}, []string{older, slow, numbers}},
	}
	var caught []string
	for name, subject := range guardtest.BrokenSubjects() {
		t.Run(name, func(t *testing.T) {
			if slices.Contains(cases[name].fail, slow) {
				subject.Wait = time.Minute // never reached: the newer write does not block
			}
			for _, check := range guardtest.Checks() {
				switch {
				case slices.Contains(cases[name].fail, check.Name):
					if !fails(t, check, subject) {
						t.Errorf("check %q passed, want a failure", check.Name)
					}
				case slices.Contains(cases[name].pass, check.Name):
					if err := check.Run(t.Context(), subject); err != nil {
						t.Errorf("check %q failed: %v", check.Name, err)
					}
				}
			}
			caught = append(caught, cases[name].fail...)
		})
	}
	for _, check := range guardtest.Checks() {
		if !slices.Contains(caught, check.Name) {
			t.Errorf("no broken guard shows that %q can fail", check.Name)
		}
	}
}

// fails reports whether subject fails check. A race may need several attempts on a busy machine.
func fails(t *testing.T, check guardtest.Check, subject guardtest.Subject) bool {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
		if check.Run(t.Context(), subject) != nil {
			return true
		}
	}
	return false
}
