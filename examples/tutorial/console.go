package main

import (
	"crypto/subtle"
	"database/sql"
	"errors"
	"net/http"
	"os"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
)

// addConsole is added to main.go in part 2 of the tutorial.
func addConsole(mux *http.ServeMux, client *retryproof.Client[*sql.Tx]) error {
	console, err := admin.New(client).Handler(admin.Config{Authorize: operator, Challenge: `Basic realm="shop"`})
	if err != nil {
		return err
	}
	mux.Handle("/admin/", console)
	return nil
}

// operator stands for your staff's login. It returns the name for the audit log.
func operator(r *http.Request) (string, error) {
	name, given, _ := r.BasicAuth()
	if given == "" || subtle.ConstantTimeCompare([]byte(given), []byte(os.Getenv("CONSOLE_PASSWORD"))) != 1 {
		return "", errors.New("wrong password")
	}
	return name, nil
}
