package client

import (
	"net/http/httptrace"
	"net/textproto"
	"sync/atomic"
)

// sends watches the HTTP requests of one attempt. net/http resends some requests by itself, and returns
// no error for the first send.
//
// A send without a final response may have run. That holds even if the server has refused it over
// HTTP/2, because HAProxy also refuses a request whose response it has lost.
type sends struct {
	traced   atomic.Bool // Config.Base reports its sends
	written  atomic.Int32
	answered atomic.Int32 // includes sends that got only a 1xx response
	got1xx   atomic.Bool

	// resent is set if a send began while an earlier one may have lacked its final response.
	resent atomic.Bool
}

func (s *sends) trace() *httptrace.ClientTrace {
	return &httptrace.ClientTrace{
		GetConn:              func(string) { s.traced.Store(true) },
		WroteHeaders:         func() { s.written.Add(1) },
		GotFirstResponseByte: func() { s.answered.Add(1) },

		// The trace does not show whether a final response follows. With this hook, net/http no longer
		// limits the number of 1xx responses, so only Config.AttemptTimeout does.
		Got1xxResponse: func(int, textproto.MIMEHeader) error {
			s.got1xx.Store(true)
			return nil
		},

		// GotConn precedes every send. Comparing the counts only at the end would miss a resend over
		// HTTP/2 whose rejection arrives before its WroteHeaders.
		GotConn: func(httptrace.GotConnInfo) {
			if s.lostResponse() || s.got1xx.Load() {
				s.resent.Store(true)
			}
		},
	}
}

// lostResponse reports whether a send may have ended without a final response.
func (s *sends) lostResponse() bool { return s.resent.Load() || s.written.Load() > s.answered.Load() }

// noneWritten reports whether the trace shows that no request has left the process.
func (s *sends) noneWritten() bool { return s.traced.Load() && s.written.Load() == 0 }
