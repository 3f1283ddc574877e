package main

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
)

// healthCommand is a readiness probe for container images that have no shell or curl.
type healthCommand struct {
	API string `name:"api" default:"http://127.0.0.1:8080" help:"Base URL of the payment service."`
}

// Run fails unless the server is ready to accept payments.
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

	resp, err := http.DefaultClient.Do(request)
	if err != nil {
		return fmt.Errorf("health: %w (check that the server is running, or set --api)", err)
	}
	defer func() { _ = resp.Body.Close() }()

	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("health: %s/readyz returned %s: the server is not ready", c.API, resp.Status)
	}

	_, err = fmt.Fprintln(out.Stdout, "ready")
	return err
}
