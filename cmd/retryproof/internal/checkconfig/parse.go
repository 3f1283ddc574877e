// Package checkconfig reads the YAML or JSON input of the check config command.
package checkconfig

import (
	"errors"
	"math"
	"time"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/yamlfile"
	"github.com/retryproof/retryproof/patterns/check"
	"github.com/retryproof/retryproof/patterns/deadline"
)

// Parse decodes a configuration. Errors start with name.
func Parse(name string, text []byte) (check.Config, error) {
	file := yamlfile.New(name)
	file.Parse = parseValue

	var config check.Config
	if err := file.Decode(text, &config); err != nil {
		return check.Config{}, err
	}
	return config, nil
}

// parseValue adds the duration "forever". It rejects zero, which would silently select a default.
func parseValue(text string, target any) error {
	err := yamlfile.ParseValue(text, target)

	switch v := target.(type) {
	case *time.Duration:
		if text == "forever" {
			*v = deadline.Forever
		} else if err != nil || *v <= 0 {
			return errors.New("expected a positive duration such as 20ms, 5s, 24h, 30d or forever")
		}
		return nil
	case *float64:
		if !(*v > 0) || math.IsInf(*v, 1) { // this form also rejects NaN
			return errors.New("expected a number above 0")
		}
	}
	return err
}
