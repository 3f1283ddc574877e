package clitest

import (
	"fmt"
	"testing"

	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// FreeAddress returns an unused address for a server.
func FreeAddress(t *testing.T) string { return fmt.Sprint("127.0.0.1:", testservice.FreePort(t)) }
