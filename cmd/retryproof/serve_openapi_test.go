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

// described is the API as its own document has it, which a server gives to whoever asks first.
var described struct {
	once   sync.Once
	router routers.Router
	err    error
}

func describe(url string) (routers.Router, error) {
	described.once.Do(func() {
		described.err = func() error {
			answer, err := http.Get(url + "/openapi.yaml")
			if err != nil {
				return err
			}
			defer answer.Body.Close() //nolint:errcheck // read to its end
			text, err := io.ReadAll(answer.Body)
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

// ofTheAPI are its paths; the others are the pages, and the demo's own.
var ofTheAPI = regexp.MustCompile(`^/(payments|merchants|operator|devices|currencies|healthz|readyz)\b`)

// asDescribed fails the test when an answer of the API, or a request that it took, is not as the OpenAPI document says.
func asDescribed(t *testing.T, url string, r *http.Request, sent string, answer *http.Response, body []byte) {
	t.Helper()
	router, err := describe(url)
	if err != nil {
		t.Errorf("the OpenAPI document: %v", err)
		return
	}
	route, params, err := router.FindRoute(r)
	if err != nil {
		if answer.StatusCode < http.StatusBadRequest && ofTheAPI.MatchString(r.URL.Path) {
			t.Errorf("%s %s answered %d, and the OpenAPI document does not know it: %v", r.Method, r.URL.Path, answer.StatusCode, err)
		}
		return
	}
	r = r.Clone(r.Context())
	r.Body = io.NopCloser(strings.NewReader(sent))
	if r.Header.Get("Content-Type") == "" {
		r.Header.Set("Content-Type", "application/json") // the API needs none
	}
	request := &openapi3filter.RequestValidationInput{Request: r, PathParams: params, Route: route,
		Options: &openapi3filter.Options{AuthenticationFunc: openapi3filter.NoopAuthenticationFunc, IncludeResponseStatus: true}}
	if answer.StatusCode < http.StatusBadRequest {
		if err := openapi3filter.ValidateRequest(r.Context(), request); err != nil {
			t.Errorf("%s %s was taken, and the OpenAPI document refuses it: %v", r.Method, r.URL.Path, err)
		}
	}
	err = openapi3filter.ValidateResponse(r.Context(), &openapi3filter.ResponseValidationInput{RequestValidationInput: request,
		Status: answer.StatusCode, Header: answer.Header, Body: io.NopCloser(bytes.NewReader(body)), Options: request.Options})
	if err != nil {
		t.Errorf("%s %s answered %d, which the OpenAPI document does not describe so: %v", r.Method, r.URL.Path, answer.StatusCode, err)
	}
}
