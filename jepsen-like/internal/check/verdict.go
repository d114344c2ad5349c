package check

import (
	"fmt"
	"strings"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/model"
)

// Status is the outcome of a checker or a run.
type Status string

// The statuses. Unknown means inconclusive; Skipped means not applicable to the run.
const (
	Pass    Status = "pass"
	Fail    Status = "fail"
	Unknown Status = "unknown"
	Skipped Status = "skipped"
)

// Label returns the status as the verdict of a run: PASS, FAIL or INCONCLUSIVE.
func (s Status) Label() string {
	if s == Unknown {
		return "INCONCLUSIVE"
	}
	return strings.ToUpper(string(s))
}

// Violation is one breach of a guarantee.
type Violation struct {
	Check string `json:"check"`
	// Key is empty if the violation is not specific to a key.
	Key string `json:"key,omitempty"`
	// From and Until are on the harness clock.
	From  time.Duration `json:"from"`
	Until time.Duration `json:"until"`
	// Text describes the violation.
	Text string `json:"text"`
	// Ops holds the IDs of the operations involved.
	Ops []int `json:"ops,omitempty"`
}

// Check is the result of one checker.
type Check struct {
	Name string `json:"name"`
	// Guarantee is the property that the checker tests.
	Guarantee string `json:"guarantee"`
	Status    Status `json:"status"`
	// Examined counts the evidence: the items that could have shown a violation. A check without any
	// does not pass. Unit names them, for example "responses".
	Examined int    `json:"examined"`
	Unit     string `json:"unit"`
	// Found counts the violations; Violations has the first [MaxViolations] of them.
	Found      int         `json:"found"`
	Violations []Violation `json:"violations,omitempty"`
	// Notes holds statistics, and the reason for an Unknown or Skipped status.
	Notes []string `json:"notes,omitempty"`
}

// MaxViolations limits the violations retained per checker.
const MaxViolations = 100

// Verdict is the result of all checkers.
type Verdict struct {
	Checks []Check `json:"checks"`
	// Keys holds the linearizability result of each key, for visualization.
	Keys []model.Result `json:"-"`
	// Took is the time spent checking.
	Took time.Duration `json:"took"`
}

// Status is Fail if any check failed, else Unknown if any is unknown, else Pass.
func (v Verdict) Status() Status {
	status := Pass
	for _, c := range v.Checks {
		switch c.Status {
		case Fail:
			return Fail
		case Unknown:
			status = Unknown
		}
	}
	return status
}

// Violations returns the retained violations of all checkers.
func (v Verdict) Violations() []Violation {
	var all []Violation
	for _, c := range v.Checks {
		all = append(all, c.Violations...)
	}
	return all
}

// Check returns the check with that name, or a zero one.
func (v Verdict) Check(name string) Check {
	for _, c := range v.Checks {
		if c.Name == name {
			return c
		}
	}
	return Check{}
}

// Summary formats the verdict: its label, then each checker with its first violations.
func (v Verdict) Summary() string {
	const shown = 3
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n", v.Status().Label())
	for _, c := range v.Checks {
		fmt.Fprintf(&b, "  %-7s  %-12s  %d %s", c.Status, c.Name, c.Examined, c.Unit)
		for _, note := range c.Notes {
			fmt.Fprintf(&b, "; %s", note)
		}
		b.WriteByte('\n')
		for i, violation := range c.Violations {
			if i == shown {
				fmt.Fprintf(&b, "             and %d more\n", c.Found-shown)
				break
			}
			fmt.Fprintf(&b, "             %s\n", violation)
		}
	}
	return b.String()
}

// String formats the violation on one line.
func (v Violation) String() string {
	at := v.From.Round(time.Millisecond).String()
	if v.Until > v.From {
		at += " to " + v.Until.Round(time.Millisecond).String()
	}
	if v.Key == "" {
		return fmt.Sprintf("at %s: %s", at, v.Text)
	}
	return fmt.Sprintf("%q at %s: %s", v.Key, at, v.Text)
}
