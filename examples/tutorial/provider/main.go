// Command provider is a fake payment provider. Like Stripe, it charges once for each key.
package main

import (
	"fmt"
	"log"
	"net"
	"net/http"
	"sync"
)

var (
	mu      sync.Mutex
	charges = map[string]string{} // the charge ID for each key
)

func main() {
	http.HandleFunc("POST /charges", charge)
	http.HandleFunc("GET /charges", func(w http.ResponseWriter, _ *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		fmt.Fprintln(w, "charges:", len(charges))
	})
	http.HandleFunc("POST /mail", func(_ http.ResponseWriter, r *http.Request) {
		fmt.Printf("provider: sent the email %q\n", r.FormValue("text"))
	})

	listener, err := net.Listen("tcp", "127.0.0.1:8091")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("provider: listening on", listener.Addr())
	log.Fatal(http.Serve(listener, nil))
}

func charge(w http.ResponseWriter, r *http.Request) {
	key, cents := r.FormValue("key"), r.FormValue("cents")
	if cents == "402" {
		w.WriteHeader(http.StatusPaymentRequired)
		fmt.Fprint(w, "declined_", key)
		return
	}

	mu.Lock()
	id, seen := charges[key]
	if seen {
		fmt.Println("provider: same key again, returning", id)
	} else {
		id = fmt.Sprint("ch_", len(charges)+1)
		charges[key] = id
		fmt.Println("provider: charged", cents, "cents as", id)
	}
	mu.Unlock()

	if cents == "999" && !seen {
		<-r.Context().Done() // the card is charged, but the response never comes
		return
	}
	fmt.Fprint(w, id)
}
