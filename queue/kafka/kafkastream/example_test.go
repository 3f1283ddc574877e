package kafkastream_test

import (
	"encoding/json"
	"log"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/kafka/kafkastream"
)

// Click is the JSON of a record.
type Click struct {
	ID, Ad string
	At     time.Time
}

func ExampleNewSource() {
	source, err := kafkastream.NewSource("kafka://localhost:9092/clicks", func(m queue.Message) (stream.Event[Click], error) {
		var c Click
		err := json.Unmarshal(m.Body, &c)
		return stream.Event[Click]{ID: c.ID, At: c.At, Data: c}, err
	})
	if err != nil {
		log.Fatal(err)
	}
	defer source.Close() // pass source to stream.Register, and close it after Client.Run
}
