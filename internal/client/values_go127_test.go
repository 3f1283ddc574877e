//go:build go1.27 && goexperiment.jsonv2

package client_test

import (
	"context"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"net/netip"
	"strconv"
	"testing"
	"uuid"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
)

// streamedAmount has only the methods that Go 1.27 has added to encoding/json.
type streamedAmount struct {
	cents int64 `json:"-"`
}

func (a streamedAmount) MarshalJSONTo(e *jsontext.Encoder) error {
	return jsonv2.MarshalEncode(e, a.cents)
}

func (a *streamedAmount) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	return jsonv2.UnmarshalDecode(d, &a.cents)
}

// portableAmount also has the methods for which the error asks.
type portableAmount struct{ cents int64 }

func (a portableAmount) MarshalJSONTo(e *jsontext.Encoder) error {
	return jsonv2.MarshalEncode(e, a.cents)
}

func (a portableAmount) MarshalJSON() ([]byte, error) { return json.Marshal(a.cents) }

func (a *portableAmount) UnmarshalJSON(data []byte) error { return json.Unmarshal(data, &a.cents) }

// parsedAmount is decoded by a method that only Go 1.27 calls.
type parsedAmount struct{ Cents int64 }

func (a *parsedAmount) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	return jsonv2.UnmarshalDecode(d, &a.Cents)
}

func TestOnce_RejectsTypeWithOnlyStreamingMethods(t *testing.T) {
	t.Parallel()
	type payment struct{ Amount streamedAmount }

	a := apptest.NewApp(t)
	a.WantInvalid(apptest.ErrOf(echo(a, payment{streamedAmount{500}})), "MarshalJSONTo")
	a.WantInvalid(apptest.ErrOf(echo(a, map[string]any{"amount": &streamedAmount{500}})), "MarshalJSONTo")
	a.WantInvalid(apptest.ErrOf(echo(a, []parsedAmount{{500}})), "UnmarshalJSONFrom")
}

func TestOnce_ComparesTypeWithStreamingAndOlderMethods(t *testing.T) {
	t.Parallel()
	type payment struct{ Amount portableAmount }
	small := payment{portableAmount{500}}
	large := payment{portableAmount{90000}}

	a := apptest.NewApp(t)
	for range 2 {
		got, err := echo(a, small)
		a.Must(err)
		apptest.Equal(a, "result", got, small)
	}

	_, err := echo(a, large)
	apptest.Equal(a, "code", retrytype.CodeOf(err), retrytype.CodeKeyReused)
}

func TestOnce_ReplaysStandardUUID(t *testing.T) {
	t.Parallel()
	type wrapped struct{ uuid.UUID }
	type order struct {
		ID      uuid.UUID
		Buyer   wrapped
		Sellers map[uuid.UUID]int
	}
	id := uuid.New()
	in := order{ID: id, Buyer: wrapped{id}, Sellers: map[uuid.UUID]int{id: 1}}

	a := apptest.NewApp(t)
	for range 2 {
		got, err := echo(a, in)
		a.Must(err)
		apptest.Equal(a, "buyer", got.Buyer, in.Buyer)
		apptest.Equal(a, "seller", got.Sellers[id], 1)
	}
}

// The own marshal methods of these types lose against a method that they inherit.
type (
	payout struct {
		portableAmount
		To string
	}
	scaledNumber struct {
		json.Number
		Scale int
	}
	endpoint struct {
		netip.Addr
		Port int
	}
	prefixedID struct{ uuid.UUID }
)

func (p payout) MarshalJSON() ([]byte, error) { return json.Marshal([]any{p.cents, p.To}) }

func (n scaledNumber) MarshalJSON() ([]byte, error) { return json.Marshal([]any{n.Number, n.Scale}) }

func (e endpoint) MarshalText() ([]byte, error) {
	return []byte(e.String() + " " + strconv.Itoa(e.Port)), nil
}

func (id prefixedID) MarshalText() ([]byte, error) { return []byte("usr_" + id.String()), nil }

func TestDefineJob_RejectsInputThatInheritsNewerMethod(t *testing.T) {
	t.Parallel()
	type embedsStreamed struct {
		streamedAmount
		To string
	}
	type embedsPortable struct {
		portableAmount
		To string
	}

	a := apptest.NewApp(t)
	a.WantInvalid(defineJobOf[embedsStreamed](a), "MarshalJSONTo")
	a.WantInvalid(defineJobOf[embedsPortable](a), "portableAmount")
	a.WantInvalid(defineJobOf[payout](a), "portableAmount")
	a.WantInvalid(defineJobOf[scaledNumber](a), "Number")
	a.WantInvalid(defineJobOf[endpoint](a), "Addr")
	a.WantInvalid(defineJobOf[map[endpoint]int](a), "Addr")
	a.WantInvalid(defineJobOf[prefixedID](a), "UUID")
}

func defineJobOf[In any](a *apptest.App) error {
	_, err := retryproof.DefineJob(a.Client, "job", func(context.Context, In) error { return nil })
	return err
}
