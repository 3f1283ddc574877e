package kafka

import (
	"log/slog"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/plugin/kslog"
)

// logTo returns an option that sends the Kafka client's warnings and errors to logger. The client's
// info level is too verbose for a service log.
func logTo(logger *slog.Logger) kgo.Opt { return kgo.WithLogger(warnings{kslog.New(logger)}) }

type warnings struct{ kgo.Logger }

func (w warnings) Level() kgo.LogLevel { return min(w.Logger.Level(), kgo.LogLevelWarn) }
