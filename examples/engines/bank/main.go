// Command bank emulates a provider that can be searched, but takes no idempotency keys. Of the first
// requests for a payout, it loses one in five, and the reply to another.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"sync"
	"time"
)

const (
	latency     = 200 * time.Millisecond // before a transfer is booked, and again before the reply
	searchDelay = time.Second
	maxCents    = 1_000_000
)

type transfer struct {
	ID        string
	Reference string
	Payout    string
	Cents     int64

	bookedAt time.Time
}

type bank struct {
	mu    sync.Mutex
	seen  map[string]bool // by payout
	books []transfer
}

func main() {
	address := flag.String("listen", "127.0.0.1:8091", "the address to listen on")
	flag.Parse()
	listener, err := net.Listen("tcp", *address)
	if err != nil {
		log.Fatal(err)
	}
	log.Println("listening on", listener.Addr())

	b := &bank{seen: map[string]bool{}}
	http.HandleFunc("POST /transfers", b.create)
	http.HandleFunc("GET /transfers", b.search)
	log.Fatal(http.Serve(listener, nil))
}

func (b *bank) create(w http.ResponseWriter, r *http.Request) {
	var t transfer
	if json.NewDecoder(r.Body).Decode(&t) != nil || t.Cents > maxCents {
		w.WriteHeader(http.StatusUnprocessableEntity)
		return
	}
	log.Println("received", t.Payout)
	loseRequest, loseReply := b.chooseFault(t.Payout)

	time.Sleep(latency)
	if loseRequest {
		log.Println("lost request", t.Payout)
		panic(http.ErrAbortHandler)
	}
	t = b.book(t)

	time.Sleep(latency)
	if loseReply {
		log.Println("lost reply", t.Payout)
		panic(http.ErrAbortHandler)
	}
	_ = json.NewEncoder(w).Encode(t)
}

func (b *bank) chooseFault(payout string) (loseRequest, loseReply bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.seen[payout] {
		return false, false
	}
	b.seen[payout] = true
	return len(b.seen)%5 == 2, len(b.seen)%5 == 4
}

func (b *bank) book(t transfer) transfer {
	b.mu.Lock()
	defer b.mu.Unlock()
	t.ID, t.bookedAt = fmt.Sprint("tr_", len(b.books)+1), time.Now()
	b.books = append(b.books, t)
	return t
}

// search lists the transfers with a reference, apart from the newest. Without one, it lists the whole books.
func (b *bank) search(w http.ResponseWriter, r *http.Request) {
	b.mu.Lock()
	defer b.mu.Unlock()

	reference := r.FormValue("reference")
	found := []transfer{}
	for _, t := range b.books {
		if reference == "" || t.Reference == reference && time.Since(t.bookedAt) > searchDelay {
			found = append(found, t)
		}
	}
	_ = json.NewEncoder(w).Encode(found)
}
