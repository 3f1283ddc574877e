package emulators

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	webhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/retryproof/retryproof/clock"
)

// Carrier is a parcel service that does not deduplicate: every request makes a parcel. It rejects the
// address "Atlantis", and keeps no record of that.
type Carrier struct {
	mu      sync.Mutex
	parcels []Parcel
}

// Parcel is one accepted shipment.
type Parcel struct {
	Reference string            `json:"reference"`
	Address   string            `json:"address"`
	Metadata  map[string]string `json:"metadata"`
	CreatedAt time.Time         `json:"created_at"`
	Tracking  string            `json:"tracking,omitempty"` // set once it is collected
}

// Parcels returns all parcels, oldest first.
func (c *Carrier) Parcels() []Parcel {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.parcels)
}

func (c *Carrier) create(w http.ResponseWriter, r *http.Request) {
	var p Parcel
	if err := json.NewDecoder(r.Body).Decode(&p); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if p.Address == "Atlantis" {
		http.Error(w, "we do not deliver there", http.StatusUnprocessableEntity)
		return
	}

	p.CreatedAt = time.Now()
	c.mu.Lock()
	c.parcels = append(c.parcels, p)
	c.mu.Unlock()
	_ = json.NewEncoder(w).Encode(p)
}

func (c *Carrier) search(w http.ResponseWriter, r *http.Request) {
	reference := r.FormValue("reference")
	since, _ := strconv.ParseInt(r.FormValue("since"), 10, 64) // optional

	found := slices.DeleteFunc(c.Parcels(), func(p Parcel) bool {
		other := reference != "" && p.Reference != reference
		return other || p.CreatedAt.Unix() < since
	})
	_ = json.NewEncoder(w).Encode(found)
}

// Collect picks up the parcel with the given reference, and returns the signed webhook that announces
// this to url. It returns nil if there is no such parcel.
func (c *Carrier) Collect(ctx context.Context, reference, url string) *http.Request {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.parcels, func(p Parcel) bool { return p.Reference == reference })
	if i < 0 {
		return nil
	}
	p := &c.parcels[i]
	p.Tracking = fmt.Sprintf("PKG-%05d", i+1)

	body, now := must(json.Marshal(p)), time.Now()
	signer := must(webhooks.NewWebhook(CarrierSecret))
	request := must(http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body)))
	request.Header.Set("Webhook-Id", p.Tracking)
	request.Header.Set("Webhook-Timestamp", strconv.FormatInt(now.Unix(), 10))
	request.Header.Set("Webhook-Signature", must(signer.Sign(p.Tracking, now, body)))
	return request
}

// makeRounds collects parcels every second, and sends each webhook until it is acknowledged.
func (c *Carrier) makeRounds(ctx context.Context, url string) {
	client := &http.Client{Timeout: 10 * time.Second}
	acknowledged := map[string]bool{}

	for clock.System().Sleep(ctx, time.Second) == nil {
		for _, p := range c.Parcels() {
			if acknowledged[p.Reference] {
				continue
			}
			response, err := client.Do(c.Collect(ctx, p.Reference, url))
			if err != nil {
				continue
			}
			_ = response.Body.Close()
			acknowledged[p.Reference] = response.StatusCode < http.StatusMultipleChoices
		}
	}
}

// must panics on an error that only a mistake in the program can cause.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
