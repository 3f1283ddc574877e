package serve

import (
	"context"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/cmd/internal/server"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func TestMetrics_AllHaveHelp(t *testing.T) {
	t.Parallel()
	named := regexp.MustCompile(`"(retryproof_[a-z_]+)"`)
	used := map[string]bool{}
	const payments = "../../../../payments/"
	for _, pattern := range []string{"*.go", "../../server/console.go", payments + "*.go", payments + "*/*.go"} {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			t.Fatalf("%s: got %d files, %v", pattern, len(files), err)
		}

		for _, file := range files {
			if strings.HasSuffix(file, "_test.go") || file == "metrics.go" {
				continue
			}
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range named.FindAllStringSubmatch(string(text), -1) {
				used[m[1]] = true
			}
		}
	}

	got, want := slices.Sorted(maps.Keys(metricHelp)), slices.Sorted(maps.Keys(used))
	if !slices.Equal(got, want) {
		t.Errorf("metrics with a help text:\n%v\nmetrics in use:\n%v", got, want)
	}
}

// The directories with the alert rules and the dashboard of the library and of the payment service.
const (
	libraryMonitoring  = "../../../../contrib/otel/monitoring"
	paymentsMonitoring = "../../../../payments/deploy/monitoring"
)

func TestAlerts_PassPromtoolTests(t *testing.T) {
	t.Parallel()
	for _, dir := range []string{libraryMonitoring, paymentsMonitoring} {
		test := exec.CommandContext(t.Context(), testservice.Tool(t, "promtool"), "test", "rules", "alerts_test.yml")
		test.Dir = dir
		if out, err := test.CombinedOutput(); err != nil {
			t.Errorf("promtool in %s: %v\n%s", dir, err, out)
		}
	}
}

func TestMonitoring_ReferencesExistingMetricsAndRunbooks(t *testing.T) {
	t.Parallel()
	library := libraryMetrics(t)
	for _, file := range []string{
		libraryMonitoring + "/alerts.yml", libraryMonitoring + "/dashboard.json",
		paymentsMonitoring + "/alerts.yml", paymentsMonitoring + "/dashboard.json",
	} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}

		names := regexp.MustCompile(`retryproof_[a-z_]+`).FindAllString(string(text), -1)
		for _, name := range names {
			ofPayments := metricHelp[name] != "" && strings.HasPrefix(file, paymentsMonitoring)
			if !ofPayments && !slices.Contains(library, name) {
				t.Errorf("%s: there is no metric or label %s", file, name)
			}
		}

		pages := regexp.MustCompile(`docs/runbooks/\w+\.md`).FindAllString(string(text), -1)
		if alerts := strings.Count(string(text), "- alert:"); len(names) == 0 || len(pages) != alerts {
			t.Errorf("%s: got %d metrics, %d alerts and %d pages", file, len(names), alerts, len(pages))
		}

		for _, page := range pages {
			if _, err := os.Stat("../../../../" + page); err != nil {
				t.Error(err)
			}
		}
	}
}

// libraryMetrics returns the names that Prometheus scrapes from a service that uses contrib/otel.
func libraryMetrics(t *testing.T) []string {
	t.Helper()
	m := server.NewMetrics(nil)
	client, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop"})
	if err != nil {
		t.Fatal(err)
	}
	if err := server.Instrument(m, client); err != nil {
		t.Fatal(err)
	}

	if err := client.Subscribe("billing", func(context.Context, store.DB, retryproof.Message) error { return nil }); err != nil {
		t.Fatal(err)
	}
	for _, task := range extend.Tasks(client) { // one of them stores the subscription
		if _, err := task.RunOnce(t.Context()); err != nil {
			t.Fatal(err)
		}
	}

	nothing := func(context.Context, store.DB) (int, error) { return 0, nil }
	if _, err := retryproof.Once(t.Context(), client, retrytype.Scope{Endpoint: "e", Key: "k"}, 0, nothing); err != nil {
		t.Fatal(err)
	}

	page := httptest.NewRecorder()
	m.Handler().ServeHTTP(page, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	return regexp.MustCompile(`retryproof_[a-z_]+`).FindAllString(page.Body.String(), -1)
}
