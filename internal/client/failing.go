package client

import (
	"maps"
	"slices"

	"github.com/retryproof/retryproof/internal/control"
)

// failingQueues returns admin.Status.FailingQueues. If urgent names any operations, it omits the others.
func (c *Client) failingQueues(urgent []string) (ids []string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for name, r := range c.operations { // order: sorted below
		covered := len(urgent) == 0 || slices.Contains(urgent, name)
		if covered && r.engine.Failing() {
			ids = append(ids, control.QueueID("operation", r.name))
		}
	}
	for _, s := range c.consumers { // order: sorted below
		if s.Failing() {
			ids = append(ids, control.QueueID("subscription", s.Records().Subscription))
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// logOmitted logs how many final failures the rate limits have kept out of the log.
func (c *Client) logOmitted() {
	c.mu.Lock()
	operations := slices.Sorted(maps.Keys(c.operations))
	subscriptions := slices.Sorted(maps.Keys(c.consumers))
	c.mu.Unlock()

	for _, name := range operations {
		c.runner(name).engine.LogOmitted()
	}
	for _, name := range subscriptions {
		c.consumer(name).LogOmitted()
	}
}
