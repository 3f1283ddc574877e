package main

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/getkin/kin-openapi/routers/gorillamux"
)

// described caches the OpenAPI document, fetched from the first server that a test calls.
var described struct {
	once   sync.Once
	router routers.Router
	err    error
}

func describe(url string) (routers.Router, error) {
	described.once.Do(func() {
		described.err = func() error {
			resp, err := http.Get(url + "/openapi.yaml")
			if err != nil {
				return err
			}
			defer resp.Body.Close() //nolint:errcheck // fully read

			text, err := io.ReadAll(resp.Body)
			if err != nil {
				return err
			}

			document, err := openapi3.NewLoader().LoadFromData(text)
			if err != nil {
				return err
			}
			if err := document.Validate(context.Background()); err != nil {
				return err
			}

			described.router, err = gorillamux.NewRouter(document)
			return err
		}()
	})

	return described.router, described.err
}

// apiPath matches API paths, as opposed to web pages and demo endpoints.
var apiPath = regexp.MustCompile(`^/(payments|merchants|devices|currencies|healthz|readyz)\b`)

// validateOpenAPI validates a response, and the request if it was accepted, against the OpenAPI
// document.
func validateOpenAPI(t *testing.T, url string, r *http.Request, sent string, resp *http.Response, body []byte) {
	t.Helper()
	router, err := describe(url)
	if err != nil {
		t.Errorf("the OpenAPI document: %v", err)
		return
	}

	route, params, err := router.FindRoute(r)
	if err != nil {
		if resp.StatusCode < http.StatusBadRequest && apiPath.MatchString(r.URL.Path) {
			t.Errorf("%s %s returned %d but is missing from the OpenAPI document: %v",
				r.Method, r.URL.Path, resp.StatusCode, err)
		}
		return
	}

	r = r.Clone(r.Context())
	r.Body = io.NopCloser(strings.NewReader(sent))
	if r.Header.Get("Content-Type") == "" {
		r.Header.Set("Content-Type", "application/json") // optional for the API
	}

	request := &openapi3filter.RequestValidationInput{
		Request:    r,
		PathParams: params,
		Route:      route,
		Options: &openapi3filter.Options{
			AuthenticationFunc:    openapi3filter.NoopAuthenticationFunc,
			IncludeResponseStatus: true,
		},
	}
	if resp.StatusCode < http.StatusBadRequest {
		if err := openapi3filter.ValidateRequest(r.Context(), request); err != nil {
			t.Errorf("%s %s was accepted but violates the OpenAPI document: %v", r.Method, r.URL.Path, err)
		}
	}

	err = openapi3filter.ValidateResponse(r.Context(), &openapi3filter.ResponseValidationInput{
		RequestValidationInput: request,
		Status:                 resp.StatusCode,
		Header:                 resp.Header,
		Body:                   io.NopCloser(bytes.NewReader(body)),
		Options:                request.Options,
	})
	if err != nil {
		t.Errorf("%s %s returned a %d response that violates the OpenAPI document: %v",
			r.Method, r.URL.Path, resp.StatusCode, err)
	}
}
