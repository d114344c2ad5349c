package statestoretest_test

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
)

func ExampleRun() {
	subject := statestoretest.Subject{Store: statestoretest.NewMemory()} // use your own store here
	failures := statestoretest.Run(context.Background(), subject)
	for _, failure := range failures {
		fmt.Println(failure.Check, failure.Err)
	}
	fmt.Println(len(failures), "failures")
	// Output: 0 failures
}
