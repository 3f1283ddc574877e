package proxy

import (
	"errors"
	"io"
	"net/http"
	"syscall"
	"testing"
)

// A reset shows that the kernel has discarded the connection's data. After an orderly close, it would
// keep retransmitting a request that has not arrived.
func TestUpstream_AbandonedRequestIsDiscarded(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		deadline, response string
		want               error
	}{
		{deadline: "100ms", want: syscall.ECONNRESET},
		{deadline: "1m", response: "HTTP/1.1 201 Created\r\nContent-Length: 0\r\n\r\n"},
	} {
		s := newShop(t)
		closed := make(chan error, 1)
		s.on("POST", func(w http.ResponseWriter, _ *http.Request) {
			conn, _, err := http.NewResponseController(w).Hijack()
			if err == nil {
				_, _ = io.WriteString(conn, test.response)
				_, err = io.ReadAll(conn)
				_ = conn.Close()
			}
			closed <- err
		})

		start(t, s.URL+", deadline: "+test.deadline, byAPIKey+plainRoute+noWait).order("k1")
		if err := <-closed; !errors.Is(err, test.want) {
			t.Errorf("after the response %q, the connection ended with %v, want %v", test.response, err, test.want)
		}
	}
}
