package serve

import (
	"errors"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/patterns/region"
)

// regionFlags say which Region this server is in, and where its buyers are at home.
type regionFlags struct {
	Region    string            `help:"Name of this server's Region. Answers have it as Retryproof-Region." placeholder:"NAME"`
	Regions   map[string]string `help:"All Regions and their addresses: R1=https://…,R2=https://…. Each buyer is at home in one of them, and is served there." mapsep:"," placeholder:"NAME=URL"`
	Home      string            `help:"The Region where all buyers are at home: the one whose --store takes writes. By default they are spread over --regions, each with a ledger of its own." placeholder:"NAME"`
	Elsewhere string            `help:"What becomes of a buyer's request in another Region than their home: forward, redirect (307) or refuse (409 with the address)." enum:"forward,redirect,refuse" default:"forward"`
}

// router brings buyers' requests to their home Regions.
func (f regionFlags) router(arrived func(*http.Request) time.Time, tokens *tokens) (*region.Router, error) {
	if f.Region == "" && (f.Home != "" || len(f.Regions) > 0) || f.Home != "" && len(f.Regions) == 0 {
		return nil, cli.Misusef("--regions and --home belong together with --region, which says which of them this server is in")
	}
	homes := region.Homes{Regions: slices.Sorted(maps.Keys(f.Regions))}
	if f.Home != "" {
		homes.Regions = []string{f.Home}
	}
	how := map[string]region.Routing{"redirect": region.Redirect, "refuse": region.Reject}
	router, err := region.New(region.Config{Here: f.Region, Regions: f.Regions, Homes: homes, Routing: how[f.Elsewhere], Arrived: arrived,
		Caller: func(r *http.Request) (string, error) {
			of, known := tokens.bearer(r)
			if !known || of.role == operator || of.role == merchant && f.Home == "" { // the one ledger of --home has the merchants' money too
				return "", errors.New("the API says so itself")
			}
			return of.name, nil
		}})
	if err != nil {
		return nil, cli.Misuse(err)
	}
	return router, nil
}
