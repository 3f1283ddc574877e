package client

import (
	"net/http"
)

type Disposition = disposition

const (
	DispositionKeep     = dispositionKeep
	DispositionRetry    = dispositionRetry
	DispositionRejected = dispositionRejected
	DispositionDeclined = dispositionDeclined
	DispositionDone     = dispositionDone
)

func Classify(resp *http.Response) Disposition { return dispositionOf(resp, readProblem(resp), false) }

func (r Resolution) Disposition() Disposition { return r.disposition }
