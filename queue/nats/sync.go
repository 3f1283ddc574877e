package nats

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	natsgo "github.com/nats-io/nats.go"
)

// VerifySync returns an error naming each NATS server that acknowledges JetStream writes before
// fsync. The connection must belong to the system account. Servers that do not respond within a
// second are skipped; it is an error if none responds.
//
// A stream with three replicas in independent power domains does not need fsync.
func VerifySync(ctx context.Context, system *natsgo.Conn) error {
	inbox := system.NewInbox()
	sub, err := system.SubscribeSync(inbox)
	if err != nil {
		return fmt.Errorf("queue/nats: %w", err)
	}
	defer func() { _ = sub.Unsubscribe() }()
	if err := system.PublishRequest("$SYS.REQ.SERVER.PING.VARZ", inbox, nil); err != nil {
		return fmt.Errorf("queue/nats: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var errs []error // one per server; nil if it is safe
	for {
		m, err := sub.NextMsgWithContext(ctx)
		if err != nil { // a timeout, or no responders
			break
		}
		errs = append(errs, checkSync(m.Data))
	}
	if len(errs) == 0 {
		return errors.New("queue/nats: cannot read server settings; connect as a user of the NATS system account")
	}
	return errors.Join(errs...)
}

// VerifySync returns an error if a NATS server acknowledges writes before fsync. It calls the
// function [VerifySync] with the queue's connection, which must belong to the system account.
func (q *Queue) VerifySync(ctx context.Context) error { return VerifySync(ctx, q.nc) }

// checkSync parses a NATS server's report of its settings (VARZ), and returns an error if the server
// acknowledges writes before fsync.
func checkSync(response []byte) error {
	var report struct {
		Server struct{ Name string }
		Data   struct {
			JetStream struct {
				Config *struct {
					SyncAlways   bool          `json:"sync_always"`
					SyncInterval time.Duration `json:"sync_interval"`
				}
			}
		}
	}
	if err := json.Unmarshal(response, &report); err != nil {
		return fmt.Errorf("queue/nats: %w", err)
	}

	c := report.Data.JetStream.Config
	if c == nil || c.SyncAlways {
		return nil // without JetStream it stores nothing
	}
	return fmt.Errorf("server %s syncs only every %v, so a power failure can lose acknowledged messages; "+
		"set jetstream { sync_interval: always }", report.Server.Name, c.SyncInterval)
}
