package clitest

import (
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"testing"
)

// portsTried gives each FreeAddress call a different port.
var portsTried atomic.Int64

// FreeAddress returns an unused address below the ephemeral port range. An ephemeral port could be
// taken by another test before the server starts or while it restarts.
func FreeAddress(t *testing.T) string {
	t.Helper()
	for range 1000 {
		address := fmt.Sprint("127.0.0.1:", 10_000+(int64(os.Getpid())*101+portsTried.Add(1))%10_000)
		c, err := net.Dial("tcp", address)
		if err != nil {
			return address
		}
		_ = c.Close()
	}
	t.Fatal("no port is free")
	return ""
}
