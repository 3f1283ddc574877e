package check_test

import (
	"fmt"
	"time"

	"github.com/retryproof/retryproof/patterns/check"
)

func Example() {
	config := check.Config{
		Client: check.Client{Timeout: 10 * time.Second, RetryHorizon: 2 * time.Hour},
		Server: check.Server{
			Stamp:           "pickup",
			WaitBeforeStamp: 11980 * time.Millisecond,
			Guard:           "window",
			GuardMemory:     time.Hour,
		},
	}

	for _, f := range config.Report().Findings {
		fmt.Println(f.Severity, f.Code, "|", f.Formula, "|", f.Numbers)
	}
	// Output:
	// error retry-horizon | server.guard_memory ≥ client.retry_horizon | 1h < 2h
	// error client-timeout | server.deadline + server.wait_before_stamp < client.timeout | 5s + 11.98s = 16.98s ≥ 10s
}
