package retryproof

// This file names and dates the transactions that may run again after lost commits; see core.Origin.

import (
	"cmp"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
)

// generation tells apart the uses of a key that expires after retention. An expired record leaves
// no more trace than a lost one, so only the time can: two uses never fall into the same period.
func generation(t time.Time, retention time.Duration) string {
	return fmt.Sprint(retention, t.Truncate(retention).UnixMicro())
}

// originOf describes the hook that takes g to state, which is empty if it frees the key.
func (r *Runner[Tx, In, Reply, Out]) originOf(g *engine.Guard, state retrytype.State) *core.Origin {
	config := &r.client.config
	origin := &core.Origin{Name: []string{string(g.ID), string(state)}, Since: g.CreatedAt.Add(-g.Age)}
	origin.Tenant = cmp.Or(g.Scope.Caller, g.Tenant)

	// Prepare and Abort commit once for each request whose key is freed.
	switch {
	case state == "":
		origin.Name = append(origin.Name, g.Owner, fmt.Sprint(g.CreatedAt.UnixMicro()))
	case state == engine.Pending:
		origin.Name = append(origin.Name, g.FreedBy, generation(g.CreatedAt, config.Retention.Results))
	case r.op.TombstoneRetention > 0:
		origin.Name = append(origin.Name, generation(g.CreatedAt, config.Retention.Operations+r.op.TombstoneRetention))
	}

	// Its claim would have made it unknown if it had been due before a loss.
	expiring := g.State == engine.Scheduled && g.Owner != ""
	if expiring {
		origin.Since = g.UpdatedAt
	}
	return origin
}

// originOfJob describes the transaction of [Client.Every] for a scheduled time.
func (c *Client[Tx]) originOfJob(name string, due time.Time) *core.Origin {
	return &core.Origin{
		Name:   []string{"schedule", c.config.Service, name, fmt.Sprint(due.UnixMicro())},
		Since:  due.UTC(),
		Tenant: "schedule:" + name,
	}
}

// origin describes the handler's transaction for m.
func (m Message) origin() *core.Origin {
	return &core.Origin{
		Name:   []string{m.consumer, m.Source, m.Service, m.Type, m.ID},
		Since:  m.firstPublished(),
		Tenant: cmp.Or(m.shardKey, m.Headers[core.TenantHeader], m.Group),
	}
}

// firstPublished returns the earliest time at which m may have been sent, or zero if that is unknown.
func (m Message) firstPublished() time.Time {
	if t, err := time.Parse(time.RFC3339, m.Headers[core.OriginHeader]); err == nil {
		return t
	}

	// Another producer may omit the event's time, or put it in the future.
	t, err := time.Parse(time.RFC3339, m.Headers["ce-time"])
	if err != nil {
		return m.SentAt
	}
	if !m.SentAt.IsZero() && m.SentAt.Before(t) {
		return m.SentAt
	}
	return t
}

// setOriginHeader records when e was first published, unless its time shows that.
func setOriginHeader(e *Event, published time.Time) {
	delete(e.Headers, core.OriginHeader) // it may have been copied from a message
	if !e.At.Equal(published) || e.Headers["ce-time"] != "" {
		e.Headers[core.OriginHeader] = published.UTC().Format(time.RFC3339Nano)
	}
}

// hashTenant returns a short stand-in for a tenant, whose name may be long or personal.
func hashTenant(tenant string) string {
	if tenant == "" {
		return ""
	}
	return string(retrytype.Derive("t", tenant)[:10])
}
