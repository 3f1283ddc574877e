//go:build integration && linux

package partition

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// dropRules drops a port's packets on arrival, so that the sender gets no error.
const dropRules = `table ip cut%[1]d {
	chain input {
		type filter hook input priority 0;
		tcp dport %[1]d drop
		tcp sport %[1]d drop
	}
}`

// dropPackets drops every packet to and from the listener, until repair is called.
func dropPackets(t *testing.T, listener net.Listener) (repair func()) {
	nft := func(script string) {
		cmd := exec.CommandContext(t.Context(), "nft", "-f", "-")
		cmd.Stdin = strings.NewReader(script + "\n")
		if output, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("nft: %v: %s", err, output)
		}
	}

	port := listener.Addr().(*net.TCPAddr).Port
	nft(fmt.Sprintf(dropRules, port))
	return func() { nft(fmt.Sprint("delete table ip cut", port)) }
}

// hasQueuedBytes reports whether the kernel still has bytes to deliver to the listener. That includes
// the sockets of a process that has died.
func hasQueuedBytes(t *testing.T, listener net.Listener) bool {
	sockets, err := os.ReadFile("/proc/net/tcp")
	must(t, err)

	port := listener.Addr().(*net.TCPAddr).Port
	for line := range strings.Lines(string(sockets)) {
		var slot, localIP, local, remoteIP, remote, state, queued uint32
		_, err := fmt.Sscanf(line, " %d: %x:%x %x:%x %x %x:", &slot, &localIP, &local, &remoteIP, &remote, &state, &queued)
		if err == nil && int(remote) == port && queued > 1 { // a SYN or FIN counts as one byte
			return true
		}
	}
	return false
}
