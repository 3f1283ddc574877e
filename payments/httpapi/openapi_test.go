package httpapi_test

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The tests of the serve command validate responses against the document.
func TestOpenAPI_DescribesEveryRoute(t *testing.T) {
	t.Parallel()
	read := func(file string) string {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}

	var got, want []string
	for _, m := range regexp.MustCompile(`"([A-Z]+ /\S*)"[:,]`).FindAllStringSubmatch(read("routes.go"), -1) {
		if m[1] != "GET /openapi.yaml" {
			want = append(want, m[1])
		}
	}

	path := ""
	for _, m := range regexp.MustCompile(`(?m)^(?:  (/\S*)|    (get|post|put|delete)):`).FindAllStringSubmatch(read("openapi.yaml"), -1) {
		if m[1] != "" {
			path = m[1]
		} else {
			got = append(got, strings.ToUpper(m[2])+" "+path)
		}
	}

	slices.Sort(got)
	slices.Sort(want)
	if len(want) < 15 || !slices.Equal(got, want) {
		t.Errorf("openapi.yaml describes\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}
