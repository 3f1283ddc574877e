package retryproof

import "github.com/retryproof/retryproof/internal/core"

// Event is a message for the transactional outbox.
type Event = core.Event
