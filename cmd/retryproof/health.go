package main

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
)

// healthCommand is for supervisors that run a program, as containers do: an image without a
// shell has no curl.
type healthCommand struct {
	API string `name:"api" help:"The server's address." default:"http://127.0.0.1:8080"`
}

// Run fails unless the server could record a payment now.
func (c *healthCommand) Run(ctx context.Context, out cli.Output) error {
	api, err := cli.WebURL("api", c.API)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, api.JoinPath("readyz").String(), nil)
	if err != nil {
		return err
	}
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return fmt.Errorf("health: %w (is it running there? give --api)", err)
	}
	defer func() { _ = answer.Body.Close() }()
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("health: %s/readyz answered %s: no payment can be recorded", c.API, answer.Status)
	}
	_, err = fmt.Fprintln(out.Stdout, "ready")
	return err
}
