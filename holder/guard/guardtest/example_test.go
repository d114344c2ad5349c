package guardtest_test

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/guardtest"
)

func ExampleRun() {
	shared := guardtest.NewMemory()
	subject := guardtest.ForGuard(func(context.Context) (guard.Guard, error) {
		return shared, nil // open your own guard here, as a new process would
	})
	failures := guardtest.Run(context.Background(), subject)
	for _, failure := range failures {
		fmt.Println(failure.Check, failure.Err)
	}
	fmt.Println(len(failures), "failures")
	// Output: 0 failures
}
