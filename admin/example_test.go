package admin_test

import (
	"fmt"
	"log"
	"net/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/store/memory"
)

// staffName stands for the application's own session or SSO check.
func staffName(*http.Request) (string, error) { return "", http.ErrNoCookie }

func Example() {
	client, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop"})
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()

	ops := admin.New(client)
	console, err := ops.Handler(admin.Config{Authorize: staffName}) // returns the operator's name
	if err != nil {
		log.Fatal(err)
	}
	mux.Handle("/admin/", console)
	mux.Handle("GET /readyz", ops.ReadyHandler())

	fmt.Println(send(mux, "GET /admin/", "").Code, send(mux, "GET /readyz", "").Code)
	// Output: 401 200
}
