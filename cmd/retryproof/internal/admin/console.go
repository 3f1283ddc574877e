package admin

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/cmd/internal/cli"
)

type consoleCommand struct {
	Listen string `default:"127.0.0.1:8089" help:"Loopback address to listen on."`
}

// Run serves the web console on a loopback address and prints a random password for it. The
// password is needed because other local users, and websites through DNS rebinding, can reach a
// loopback port.
func (x *consoleCommand) Run(ctx context.Context, c *Command, out cli.Output) error {
	if c.Store == "" || c.API != "" {
		return cli.Misusef("console requires --store; the URL in --api is a console already")
	}
	if host, _, _ := net.SplitHostPort(x.Listen); !cli.Loopback(host) {
		return cli.Misusef("--listen %s: use a loopback address such as 127.0.0.1:8089, because the console has no TLS", x.Listen)
	}

	password := rand.Text()
	authorize := func(r *http.Request) (string, error) {
		name, given, _ := r.BasicAuth()
		if subtle.ConstantTimeCompare([]byte(given), []byte(password)) != 1 {
			return "", errors.New("wrong password")
		}
		return name, nil
	}

	config := admin.Config{Authorize: authorize, Challenge: `Basic realm="retryproof"`}
	return c.serve(ctx, config, func(handler http.Handler) error {
		listener, err := cli.Listen("--listen", x.Listen)
		if err != nil {
			return err
		}
		fmt.Fprintf(out.Stdout, "open http://%s/ and sign in with your name and the password %s\n", listener.Addr(), password)

		server := &http.Server{Handler: handler, ReadTimeout: 30 * time.Second}
		failed := make(chan error, 1)
		go func() { failed <- server.Serve(listener) }()
		select {
		case err := <-failed:
			return err
		case <-ctx.Done():
		}

		drain, cancel := context.WithTimeout(context.WithoutCancel(ctx), 15*time.Second)
		defer cancel()
		return server.Shutdown(drain)
	})
}
