package serve

import (
	"errors"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/server"
	"github.com/retryproof/retryproof/patterns/region"
)

// regionFlags configure multi-region routing.
type regionFlags struct {
	Region  string            `help:"Name of this server's region, returned in the Retryproof-Region header." placeholder:"NAME"`
	Regions map[string]string `help:"All regions and their URLs: R1=https://…,R2=https://…. Each buyer is served by one home region." mapsep:"," placeholder:"NAME=URL"`
	Home    string            `help:"Home region for all buyers: the one whose database accepts writes. By default buyers are spread across --regions, each with a separate database." placeholder:"NAME"`
	Routing string            `help:"How to handle a request outside the buyer's home region: forward, redirect (307) or reject (409 with the home URL)." enum:"forward,redirect,reject" name:"cross-region" default:"forward"`
}

// router returns the middleware that routes requests to the caller's home region.
func (f regionFlags) router(arrived func(*http.Request) time.Time, tokens *tokens) (*region.Router, error) {
	if f.Region == "" && (f.Home != "" || len(f.Regions) > 0) || f.Home != "" && len(f.Regions) == 0 {
		return nil, cli.Misusef("--regions requires --region, and --home requires both")
	}

	homes := region.Homes{Regions: slices.Sorted(maps.Keys(f.Regions))}
	if f.Home != "" {
		homes.Regions = []string{f.Home}
	}

	how := map[string]region.Routing{"redirect": region.Redirect, "reject": region.Reject}
	router, err := region.New(region.Config{
		Here:    f.Region,
		Regions: f.Regions,
		Homes:   homes,
		Routing: how[f.Routing],
		Arrived: arrived,
		Caller: func(r *http.Request) (string, error) {
			who, known := tokens.Bearer(r)
			if !known || who.Role == server.Operator || who.Role == server.Merchant && f.Home == "" { // with --home, merchants are routed too
				return "", errors.New("caller has no home region")
			}
			return who.Name, nil
		},
	})
	if err != nil {
		return nil, cli.Misuse(err)
	}

	return router, nil
}
