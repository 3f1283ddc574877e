package recipes

import (
	"context"
	"database/sql"
	"time"

	"github.com/retryproof/retryproof"
)

// RequestEncoding belongs in the web program, which does not define the job and so never runs it.
func RequestEncoding(ctx context.Context, client *retryproof.Client[*sql.Tx], tx *sql.Tx, video string) error {
	return client.Publish(ctx, tx, retryproof.Event{Type: "video.uploaded", Body: []byte(video)})
}

// DefineEncoder belongs in the worker program. Call it at start-up.
func DefineEncoder(client *retryproof.Client[*sql.Tx], encode func(ctx context.Context, video string) error) error {
	job, err := retryproof.DefineJob(client, "encode", encode, retryproof.JobConfig{Concurrency: 1, Timeout: time.Hour})
	if err != nil {
		return err
	}

	start := func(ctx context.Context, tx *sql.Tx, m retryproof.Message) error {
		_, err := job.Start(ctx, tx, string(m.Body))
		return err
	}
	return client.Subscribe("encoder", start, retryproof.SubscriptionConfig{Types: []string{"video.uploaded"}})
}
