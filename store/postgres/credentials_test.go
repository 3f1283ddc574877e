package postgres_test

import (
	"context"
	"errors"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/txtest"
	"github.com/retryproof/retryproof/store/postgres"
)

const unreachable = "postgres://test@127.0.0.1:1/none?sslmode=disable"

func TestNew_RejectsBeforeConnect(t *testing.T) {
	t.Parallel()
	pool, err := pgxpool.New(t.Context(), unreachable)
	txtest.Must(t, err)
	defer pool.Close()

	_, err = postgres.New(t.Context(), pool, postgres.Config{BeforeConnect: cachedLogin(fetchCredentials)})
	txtest.WantNotDone(t, err, retrytype.CodeInvalid)
}

func TestBeforeConnect_ErrorIsNotDoneWhateverItWraps(t *testing.T) {
	t.Parallel()
	cause := store.Unconfirmed(nil)
	hook := func(context.Context, *pgx.ConnConfig) error { return cause }

	_, err := postgres.Open(t.Context(), postgres.Config{URL: unreachable, BeforeConnect: hook})
	txtest.WantNotDone(t, err, retrytype.CodeUnavailable)
	if !errors.Is(err, cause) {
		t.Errorf("got %v, want it to wrap the hook's error", err)
	}
}

func TestBeforeConnect_ErrorShowsOnlyTheHostOfAURL(t *testing.T) {
	t.Parallel()
	hook := func(context.Context, *pgx.ConnConfig) error {
		return &url.Error{Op: "Get", URL: "https://vault.example/creds?token=hunter", Err: context.DeadlineExceeded}
	}

	_, err := postgres.Open(t.Context(), postgres.Config{URL: unreachable, BeforeConnect: hook})
	txtest.WantNotDone(t, err, retrytype.CodeUnavailable)
	if text := err.Error(); strings.Contains(text, "hunter") || !strings.Contains(text, "vault.example") {
		t.Errorf("got %s, want only the URL's host", text)
	}
}

func TestCachedLogin_RefreshesAndOutlivesAHungFetch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		fetches := 0
		login := cachedLogin(func(ctx context.Context) (credentials, error) {
			fetches++
			if fetches == 2 {
				<-ctx.Done()
				return credentials{}, ctx.Err()
			}
			return credentials{password: strconv.Itoa(fetches), refreshAt: time.Now().Add(time.Minute)}, nil
		})
		wantPassword := func(want string) {
			t.Helper()
			var config pgx.ConnConfig
			if err := login(t.Context(), &config); err != nil || config.Password != want {
				t.Errorf("got %q, %v, want %q", config.Password, err, want)
			}
		}
		wantPassword("1")
		wantPassword("1")

		time.Sleep(2 * time.Minute)
		hung := make(chan error)
		go func() { hung <- login(t.Context(), &pgx.ConnConfig{}) }()
		synctest.Wait()

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := login(ctx, &pgx.ConnConfig{}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("behind a hung fetch: got %v, want a timeout", err)
		}
		if err := <-hung; !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the hung fetch: got %v, want a timeout", err)
		}
		wantPassword("3")
	})
}
