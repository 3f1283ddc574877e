package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// The program never returns, so the test runs it in a child process.
func TestProgram_SendsTheWarning(t *testing.T) {
	t.Parallel()
	if os.Getenv("RUN_EXAMPLE") != "" {
		main()
		return
	}

	ctx, kill := context.WithTimeout(t.Context(), 2*time.Minute)
	defer kill()
	self, err := os.Executable()
	check(err)
	program := exec.CommandContext(ctx, self, "-test.run", t.Name())
	program.Dir = t.TempDir()
	program.Env = append(os.Environ(), "RUN_EXAMPLE=1")
	logs, err := program.StderrPipe()
	check(err)
	check(program.Start())

	sent := false
	for lines := bufio.NewScanner(logs); !sent && lines.Scan(); {
		t.Log(lines.Text())
		sent = strings.Contains(lines.Text(), "ann@example.com Your budget")
	}
	kill()
	_ = program.Wait() // reports the kill
	if !sent {
		t.Error("Ann got no warning")
	}
}

type countingProvider struct{ sent atomic.Int64 }

func (p *countingProvider) Send(context.Context, push.Notification) (push.Receipt, error) {
	p.sent.Add(1)
	return push.Receipt{}, nil
}

// overloaded is a database whose updates fail.
type overloaded struct{ store.DB }

func (overloaded) Update(context.Context, store.Op) error {
	return store.Unavailable(errors.New("overloaded"))
}

func TestWarning_IsSentOnceADayWhereDedupFailsOpen(t *testing.T) {
	t.Parallel()
	const users, days, checksPerDay = 3, 2, 2
	deduplicated := func(user string, at time.Time) notify.Message {
		return notify.Message{Key: notify.Key{To: user, EventID: at.Format(time.RFC3339)}, DedupKey: "budget"}
	}

	for name, test := range map[string]struct {
		message func(string, time.Time) notify.Message
		want    int64
	}{
		"the date in EventID": {warning, users * days},
		"DedupKey":            {deduplicated, users * days * checksPerDay},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			env, mail := retrytest.New(t, memory.New()), &countingProvider{}
			notifier, err := notify.New(env.Client, "warnings", notify.Config{
				Channels: map[string]notify.Channel{"mail": {Provider: mail, Direct: true}},
				Dedup:    notify.Dedup{DB: overloaded{memory.New()}, Window: 24 * time.Hour},
			})
			check(err)

			midnight := time.Date(2026, 9, 21, 0, 0, 0, 0, time.UTC)
			for i := range days * checksPerDay {
				at := midnight.Add(time.Duration(i) * 24 * time.Hour / checksPerDay)
				for user := range users {
					check(env.Client.Transact(t.Context(), func(ctx context.Context, tx store.DB) error {
						return notifier.Add(ctx, tx, test.message(fmt.Sprint("user", user), at))
					}))
				}
				env.Drain()
			}

			if got := mail.sent.Load(); got != test.want {
				t.Errorf("got %d messages, want %d", got, test.want)
			}
		})
	}
}
