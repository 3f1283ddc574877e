package serve

import (
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/payments/sim/story"
	"github.com/retryproof/retryproof/retrytype"
)

const (
	// maxStoryQuery limits the query string of GET /story/run, in bytes. It is long enough to set
	// every simulation parameter.
	maxStoryQuery = 2048
	// maxStoryTime limits the duration parameters of a simulation on the /story page. Some
	// scenarios poll, so simulating months would take minutes of CPU. Just over a day is longer
	// than the default of every such parameter.
	maxStoryTime = 100_000 * time.Second
	// storyQueueTimeout is how long a /story/run request waits for another request's simulation to
	// finish before it is rejected.
	storyQueueTimeout = 5 * time.Second
)

// storyView runs simulations for the /story page. A run takes milliseconds and does no I/O. Runs
// are serialized so that the page cannot slow down payments.
type storyView struct {
	turn    chan struct{}
	timeout time.Duration
}

func newStoryView() *storyView {
	return &storyView{turn: make(chan struct{}, 1), timeout: storyQueueTimeout}
}

// storyBranch is one failure scenario (branch) in the list that the /story page shows.
type storyBranch struct {
	story.Branch
	// Defaults maps parameter names to their defaults in this failure scenario, where those differ
	// from the defaults of the scenario named "main".
	Defaults map[string]string `json:"defaults,omitempty"`
}

// storyRun is the response of GET /story/run: a simulation's result and its timeline, which the
// /story page draws.
type storyRun struct {
	*story.Result
	Actors []string     `json:"actors"`
	Lines  []story.Line `json:"lines"`
}

// listStory handles GET /story/branches: it lists the failure scenarios and their parameters.
func listStory(w http.ResponseWriter, _ *http.Request) {
	sendJSON(w, map[string]any{"branches": storyBranches(), "parameters": story.Parameters()})
}

// run handles GET /story/run?id=main&amount=4200: it simulates the failure scenario named by id
// with the given parameters, and responds with the result and its timeline.
func (v *storyView) run(w http.ResponseWriter, r *http.Request) {
	id, settings, err := storySettings(r.URL.RawQuery)
	if err != nil {
		cli.Reject(w, retrytype.CodeInvalid, err.Error())
		return
	}

	select {
	case v.turn <- struct{}{}:
		defer func() { <-v.turn }()
	case <-time.After(v.timeout):
		cli.Reject(w, retrytype.CodeRateLimited, "another simulation is still running; retry shortly")
		return
	case <-r.Context().Done():
		return // the client disconnected
	}

	result, err := story.Run(id, settings...)
	var wrong *story.MisuseError
	switch {
	case errors.As(err, &wrong):
		cli.Reject(w, retrytype.CodeInvalid, wrong.What)
	case err != nil:
		cli.Reject(w, retrytype.CodePermanent, err.Error())
	default:
		actors, lines := result.Timeline()
		sendJSON(w, storyRun{&result, actors, lines})
	}
}

// storySettings parses a URL query into a scenario ID (default "main") and name=value parameter
// overrides.
func storySettings(query string) (id string, settings []string, _ error) {
	if len(query) > maxStoryQuery {
		return "", nil, errors.New("the URL query string is longer than 2048 bytes")
	}
	values, err := url.ParseQuery(query)
	if err != nil {
		return "", nil, errors.New("malformed query: expected a scenario ID and parameters, such as id=main&amount=4200")
	}

	id = "main"
	for name, given := range values { // order: sorted below
		switch {
		case len(given) > 1:
			return "", nil, errors.New(name + " is given twice in the query string")
		case name == "id":
			id = given[0]
		case strings.Contains(name, "="):
			return "", nil, errors.New("unknown parameter") // the rest would be parsed as its value
		default:
			settings = append(settings, name+"="+given[0])
		}
	}
	slices.Sort(settings)

	if name, longest, err := story.Longest(settings...); err == nil && longest > maxStoryTime {
		return "", nil, errors.New(name + " exceeds the web simulator's limit of 100000 s: use retryproof-payments story run for longer durations")
	}
	return id, settings, nil
}

// storyBranches lists the failure scenarios, each with the parameter defaults in which it differs
// from the main scenario. Every scenario lists the same parameters in the same order.
func storyBranches() []storyBranch {
	var out []storyBranch
	plain := story.Parameters()
	for _, b := range story.List() {
		line := storyBranch{Branch: b, Defaults: map[string]string{}}
		own, _ := story.ParametersOf(b.ID) // cannot fail for a listed branch
		for i := range own {
			if own[i].Default != plain[i].Default {
				line.Defaults[own[i].Name] = own[i].Default
			}
		}
		out = append(out, line)
	}

	return out
}
