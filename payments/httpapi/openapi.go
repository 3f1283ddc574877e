package httpapi

import (
	_ "embed" // for openapi.yaml
	"net/http"
)

//go:embed openapi.yaml
var openAPI []byte

// describe serves the OpenAPI document of the API.
func (s *Server) describe(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/yaml")
	_, _ = w.Write(openAPI)
}
