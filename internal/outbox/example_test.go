package outbox_test

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// printer is a queue that prints its messages.
type printer struct{}

func (printer) Send(_ context.Context, messages ...queue.Message) error {
	m := messages[0]
	_, id, _ := retrytype.CutInstallation(m.ID) // strip the installation ID
	fmt.Println("sent", id, string(m.Body))
	return nil
}

func ExampleRelay() {
	ctx := context.Background()
	db := memory.New()
	_ = db.Transact(context.Background(), store.TxOptions{}, func(_ context.Context, tx store.DB) error { // together with the application's writes
		return outbox.In(tx, "shop").Publish(ctx, start, core.Event{ID: "order_1:PLACED", Group: "shop", Body: []byte(`{"order":1}`), At: time.Now()})
	})
	relay, err := outbox.NewRelay(outbox.In(db, "shop"), printer{}, outbox.Config{})
	if err != nil {
		fmt.Println(err)
		return
	}
	for range 2 {
		fmt.Println(relay.RunOnce(ctx))
	}
	// Output:
	// sent order_1:PLACED {"order":1}
	// 1 <nil>
	// 0 <nil>
}
