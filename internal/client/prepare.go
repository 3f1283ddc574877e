package client

import (
	"context"
	"database/sql/driver"
	"errors"
	"io"
	"net"
	"strings"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// rejectedByPrepare returns the error of a request whose Operation.Prepare has returned err. Prepare
// runs only for an unused key, and its transaction has rolled back, so the outcome is certain.
func rejectedByPrepare(db store.DB, err error) error {
	if errors.Is(err, store.ErrEnded) { // some of its writes may have committed
		return err
	}

	err = rolledBack(err)
	if coded, ok := errors.AsType[*retrytype.Error](err); ok && coded.Code != "" {
		if retrytype.OutcomeOf(err) == retrytype.NotDone {
			return err
		}
		certain := *coded
		certain.Outcome, certain.Err = retrytype.NotDone, err
		return &certain
	}

	if mistake := diagnose(db, err); mistake != nil {
		return mistake
	}

	// The text of err may reveal tables or hosts, so clients do not get it.
	if isDatabaseFailure(db, err) {
		return retrytype.Reject(retrytype.CodeUnavailable, "the database failed, and the request had no effect", err)
	}
	return retrytype.Reject(retrytype.CodeStateChanged, "the request was rejected, and had no effect", err)
}

// diagnose passes an error of the application's code to the driver, which may check its connections.
// It returns nil unless the driver recognizes a mistake in the setup, such as a missing grant.
func diagnose(db store.DB, err error) error {
	if err == nil {
		return nil
	}
	driver, ok := core.As[interface{ Diagnose(error) error }](db)
	if !ok {
		return nil
	}
	return driver.Diagnose(err)
}

// isDatabaseFailure reports whether err is a fault of the database or its connection, rather than
// an objection to the request.
func isDatabaseFailure(db store.DB, err error) bool {
	// The errors of some drivers have no methods to tell them by.
	if classifier, ok := core.As[interface{ IsFault(error) bool }](db); ok && classifier.IsFault(err) {
		return true
	}

	type sqlError interface {
		error
		SQLState() string
	}
	if e, ok := errors.AsType[sqlError](err); ok {
		// Class 22 is invalid data, 23 a violated constraint, and P0 a RAISE in PL/pgSQL.
		state := e.SQLState()
		badData := strings.HasPrefix(state, "22") || strings.HasPrefix(state, "23")
		raised := strings.HasPrefix(state, "P0")
		return !badData && !raised
	}

	for _, broken := range []error{context.Canceled, driver.ErrBadConn, io.ErrUnexpectedEOF} {
		if errors.Is(err, broken) {
			return true
		}
	}
	_, network := errors.AsType[net.Error](err) // includes context.DeadlineExceeded
	return network
}
