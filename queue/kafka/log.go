package kafka

import (
	"log/slog"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/plugin/kslog"
)

// logTo forwards the client's warnings and errors. Its info level is too verbose for a service log.
func logTo(logger *slog.Logger) kgo.Opt { return kgo.WithLogger(warnings{kslog.New(logger)}) }

type warnings struct{ kgo.Logger }

func (w warnings) Level() kgo.LogLevel { return min(w.Logger.Level(), kgo.LogLevelWarn) }
