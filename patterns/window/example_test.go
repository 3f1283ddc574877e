package window_test

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/patterns/window"
	"github.com/retryproof/retryproof/store/memory"
)

// This limits a recipient to three codes per hour. A retried code counts once.
func Example() {
	codes := window.Window{DB: memory.New(), Timeout: time.Minute} // in production: Valkey and the default timeout
	for _, code := range []string{"code-1", "code-2", "code-2", "code-3", "code-4"} {
		others := codes.Enter(context.Background(), window.Entry{
			Key:     "codes to ann",
			Request: code,
			Limit:   3,
			Length:  time.Hour,
		})
		fmt.Println(code, "may be sent:", others == nil)
	}
	// Output:
	// code-1 may be sent: true
	// code-2 may be sent: true
	// code-2 may be sent: true
	// code-3 may be sent: true
	// code-4 may be sent: false
}
