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
	// Application is set if the check is of the user's application, not of the cluster.
	Application bool `json:"application,omitempty"`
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

// maxListed limits the length of a list in a summary.
const maxListed = 3

// Wait is the longest time that a client of a service waited during one kind of fault. After a
// failed request, the wait lasts until the key's next success.
type Wait struct {
	Fault string        `json:"fault"`
	Key   string        `json:"key"`
	Took  time.Duration `json:"took"`
	// Endless is set if the key was never served again.
	Endless bool `json:"endless,omitempty"`
}

// String formats the length of the wait.
func (w Wait) String() string {
	if w.Endless {
		return fmt.Sprintf("over %.2f s: %q was never served again", w.Took.Seconds(), w.Key)
	}
	return fmt.Sprintf("%.2f s", w.Took.Seconds())
}

// Verdict is the result of all checkers.
type Verdict struct {
	Checks []Check `json:"checks"`
	// Data says what a service did with its data, such as "lost 2 of 9 acknowledged writes". It is
	// empty if the run has no requests.
	Data  string `json:"data,omitempty"`
	Waits []Wait `json:"waits,omitempty"`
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

// Split separates the checks of the application from those of the cluster.
func (v Verdict) Split() (application, cluster Verdict) {
	for _, c := range v.Checks {
		if c.Application {
			application.Checks = append(application.Checks, c)
		} else {
			cluster.Checks = append(cluster.Checks, c)
		}
	}
	return application, cluster
}

// Headline says in one sentence what passed or failed, such as "the application lost 2 of 9 acknowledged
// writes". The application is the user's program, if the run tested one. A failure of the cluster takes
// precedence, because it may have caused the application's.
func (v Verdict) Headline() string {
	application, cluster := v.Split()
	text := "the application " + application.result()
	if v.Data != "" && application.Status() != Unknown {
		text = "the application " + v.Data
	}
	if v.Check(containmentCheck).Status == Fail {
		text += ", and did not recover from a fault of one replica"
	}
	ofCluster := "the cluster " + cluster.result()
	switch {
	case len(application.Checks) == 0:
		text = ofCluster
	case cluster.Status() == Fail:
		text = ofCluster + ", so there is no verdict on the application"
	case cluster.Status() == Unknown && application.Status() == Pass:
		text = ofCluster + "; " + text
	}
	if v.Data == "" && len(application.Checks) > 0 {
		text += "; the application's data was not checked"
	}
	return text
}

// result returns a phrase such as "failed its lease checks (epochs, clock)", which names the checks that
// determine the status.
func (v Verdict) result() string {
	var names []string
	for _, c := range v.Checks {
		if c.Status == v.Status() {
			names = append(names, c.Name)
		}
	}
	switch v.Status() {
	case Fail:
		return "failed its lease checks (" + firstFew(names) + ")"
	case Unknown:
		return "could not be checked in full (" + firstFew(names) + ")"
	default:
		return "passed its lease checks"
	}
}

// Summary is [Verdict.Details] and [Verdict.Conclusion].
func (v Verdict) Summary() string { return v.Details() + v.Conclusion() }

// Details formats the checks. Those of the application come last, so that they stay on the screen.
func (v Verdict) Details() string {
	var b strings.Builder
	application, cluster := v.Split()
	b.WriteString("cluster:\n" + cluster.table())
	if len(v.Waits) > 0 {
		b.WriteString("longest wait of a client:\n")
	}
	for _, w := range v.Waits {
		fmt.Fprintf(&b, "  %-21s  %s\n", w.Fault, w)
	}
	if len(application.Checks) > 0 {
		b.WriteString("application:\n" + application.table())
	}
	return b.String()
}

// Conclusion is the line with the verdict.
func (v Verdict) Conclusion() string {
	return fmt.Sprintf("%s: %s\n", v.Status().Label(), v.Headline())
}

// table formats each check with its first violations.
func (v Verdict) table() string {
	var b strings.Builder
	for _, c := range v.Checks {
		fmt.Fprintf(&b, "  %-7s  %-12s  %d %s", c.Status, c.Name, c.Examined, c.Unit)
		for _, note := range c.Notes {
			fmt.Fprintf(&b, "; %s", note)
		}
		b.WriteByte('\n')
		for i, violation := range c.Violations {
			if i == maxListed {
				fmt.Fprintf(&b, "             and %d more\n", c.Found-maxListed)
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
