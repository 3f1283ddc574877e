package emulator

import (
	"context"
	"errors"
	"time"
)

// accountRecord stores the emulator's account ID.
type accountRecord struct {
	ID string `json:"id"`
}

// Account returns the emulator's account ID, or "" before [Core.OpenAccount]. The ID is stored in
// the journal, so a caller that finds it missing or changed after a restart knows that the journal,
// and with it every stored idempotency key, was lost.
func (c *Core) Account() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.account
}

func readAccount(c *Core, _ *call, _ time.Time) (any, *failure) {
	return map[string]string{"id": "acct_emulator_" + c.account, "object": "account"}, nil
}

// OpenAccount permanently sets the account ID, which the caller must make unique. It returns an
// error and changes nothing if a different ID is already set or the journal write fails.
func (c *Core) OpenAccount(ctx context.Context, id string) error {
	if id == "" {
		return errors.New("emulator: account ID is required")
	}
	switch c.Account() {
	case id:
		return nil
	case "":
		return c.commit(ctx, record{At: c.clock.Now(), Account: &accountRecord{ID: id}})
	}
	return errors.New("emulator: a different account ID is already set")
}
