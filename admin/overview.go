package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/scheduler"
)

// overview is the data of the console's first page.
type overview struct {
	summary
	Attention []section `json:"attention"`
	Waits     []section `json:"waits"` // the causes of waits that need no operator
	Minutes   []minute  `json:"minutes"`
	Recent    []event   `json:"recent"`
	Since     time.Time `json:"since"` // when this process began to collect Minutes and Recent
}

func (v *view) loadOverview(ctx context.Context) (overview, error) {
	s, err := v.admin.summarize(ctx)
	if err != nil {
		return overview{}, err
	}
	v.counted = &s

	o := overview{summary: s, Since: v.admin.activity.since}
	v.admin.activity.recordLag(s.Status.OldestEventAt)
	o.Minutes, o.Recent = v.admin.activity.snapshot()

	urgent, normal, err := v.waitingQueues(ctx, &s)
	if err != nil {
		return overview{}, err
	}
	if len(normal) > 0 {
		o.Waits = append(o.Waits, section{view: v, Title: "Queues", Items: normal})
	}

	if items := slices.Concat(stoppedWork(&s), urgent, v.stalledWork(&s)); len(items) > 0 {
		// What the service may still settle by itself comes last.
		calm := func(item Item) bool { return item.Tone == Info }
		later := slices.DeleteFunc(slices.Clone(items), func(item Item) bool { return !calm(item) })
		items = append(slices.DeleteFunc(items, calm), later...)
		o.Attention = append(o.Attention, section{view: v, Title: "Work", Items: items})
	}
	return o, nil
}

// stoppedWork returns a row for each kind of work that may stay as it is until an operator acts.
func stoppedWork(s *summary) (items []Item) {
	for _, kind := range []struct {
		stage  scheduler.State
		tone   Tone
		detail string
	}{
		{engine.StageUnknown, Warning, "A call may or may not have taken effect. Check with the provider."},
		{engine.StageHeld, Warning, "The database may have lost the record of a call, so none is made."},
		{engine.StageFailed, Bad, "The work has failed, and nothing has handled that."},
	} {
		for _, g := range groupsOf(s.Queues) {
			if g.Counts[kind.stage] == 0 {
				continue
			}
			item := Item{
				Title:  fmt.Sprintf("%s: %s %s", g.Title, g.Count(kind.stage), kind.stage),
				URL:    link("work", "state", string(kind.stage), "name", g.ID),
				Status: label(kind.stage),
				Tone:   kind.tone,
				Detail: kind.detail,
			}
			if kind.stage == engine.StageUnknown && g.Recovering == g.Counts[kind.stage] {
				item.Tone, item.Detail = Info, "The service has planned further attempts to find the outcome."
			}
			items = append(items, item)
		}
	}

	if n := s.Status.Conflicts; n > 0 {
		detail := "Each needs a review. The list says what has happened, and what to do."
		items = append(items, Item{Title: plural(n, "conflict"), URL: "conflicts", Status: "Conflict", Tone: Warning, Detail: detail})
	}
	if n := s.Status.OutboxDeadLetters + s.Status.InboxDeadLetters; n > 0 {
		detail := fmt.Sprintf("No longer retried: %d unsent, %d unhandled.", s.Status.OutboxDeadLetters, s.Status.InboxDeadLetters)
		items = append(items, Item{Title: plural(n, "dead letter"), URL: "dead-letters", Status: "Dead letter", Tone: Bad, Detail: detail})
	}
	return items
}

// waitingQueues returns a row for each cause that holds a queue back, divided by whether it needs attention.
func (v *view) waitingQueues(ctx context.Context, s *summary) (urgent, normal []Item, _ error) {
	ctx, cancel := v.admin.bound(ctx)
	defer cancel()

	for _, q := range s.Queues {
		notRunning := slices.Contains(s.Status.NotRunning, q.ID) || q.Stopped && q.Load.Due > 0 // Status omits subscriptions
		causes, err := v.admin.waitCauses(ctx, q, notRunning, slices.Contains(s.Status.FailingQueues, q.ID))
		if err != nil {
			return nil, nil, err
		}

		title, _ := nameOf(q)
		for _, cause := range causes {
			item := Item{Title: title, URL: link("work", "name", groupID(q)), Status: cause.status, Tone: Info, Detail: cause.text}
			if cause.status == pausedStatus {
				item.URL = "queues"
			} else if cause.status == overdueStatus {
				item.Detail = "Work has been due for " + span(s.at.Sub(q.Load.DueSince)) + ". " + cause.text
			}

			rows := &normal
			if cause.needsOperator || cause.status == overdueStatus {
				item.Tone, rows = Warning, &urgent
			}
			if !slices.Contains(*rows, item) { // from another queue of the same group
				*rows = append(*rows, item)
			}
		}
	}
	return urgent, normal, nil
}

// stalledWork returns a row for each problem that affects only some of a queue's work, a topic or a task.
func (v *view) stalledWork(s *summary) (items []Item) {
	add := func(status, title, url, detail string) {
		item := Item{Title: title, URL: url, Status: status, Tone: Warning, Detail: detail}
		if !slices.Contains(items, item) { // from another queue of the same group
			items = append(items, item)
		}
	}

	for _, q := range s.Queues {
		title, _ := nameOf(q)
		if slices.Contains(s.Status.Unreadable, q.ID) {
			add("Unreadable", title+": a running release cannot read some of its work",
				link("search", "contains", engine.ErrUnreadable.Error()), "Unless a deploy is under way, deploy a release that can.")
		}
	}

	for _, g := range groupsOf(s.Queues) {
		if g.LongRetrying > 0 {
			add("Failing", fmt.Sprintf("%s: %d failing for 15 minutes or more", g.Title, g.LongRetrying),
				link("work", "state", "retrying", "name", g.ID), "Open one to see what has happened.")
		}
	}
	for _, topic := range v.Topics() {
		if topic.Behind {
			add("Behind", "Topic "+topic.Title+" is behind", "queues#topics", topic.Why)
		}
	}
	for _, task := range s.Status.FailingTasks {
		add("Failing", "The background task "+task+" keeps failing", "", "The service's log has the cause.")
	}
	return items
}

func plural(n int64, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// A topic is behind if an event has been unsent for this long, or a subscription has this many messages
// left. Brokers do not report the age of an unhandled message.
const (
	behindAfter    = time.Minute
	behindMessages = 100
)

// topicRow is a topic on the page "queues".
type topicRow struct {
	TopicStatus
	Title, Queue  string
	Subscriptions []string

	Behind bool
	Why    string
}

// DeadLetters returns the URL of the narrowest list that has all of the topic's dead letters.
func (t topicRow) DeadLetters() string {
	switch {
	case t.InboxDeadLetters == 0 && t.Name != "":
		return link("dead-letters", "name", t.Queue)
	case t.OutboxDeadLetters == 0 && len(t.Subscriptions) == 1:
		return link("dead-letters", "name", t.Subscriptions[0])
	}
	return "dead-letters"
}

// Topics returns the service's topics, starting with those that are behind.
func (v *view) Topics() (rows []topicRow) {
	s := v.summary()
	for _, topic := range s.Status.Topics {
		row := topicRow{
			TopicStatus: topic,
			Title:       cmp.Or(topic.Name, "default"),
			Queue:       control.QueueID(control.OutboxQueue(s.Status.Service, topic.Name)),
		}
		for _, q := range s.Queues {
			if q.Kind == manifest.Subscription && q.Topic == topic.Name {
				row.Subscriptions = append(row.Subscriptions, q.Name)
			}
		}

		if unsent := s.at.Sub(topic.OldestEventAt); topic.OutboxEvents > 0 && unsent >= behindAfter {
			row.Why = "Its oldest event has been unsent for " + span(unsent) + "."
		} else if topic.ConsumerLag >= behindMessages {
			row.Why = "Its slowest subscription has " + plural(topic.ConsumerLag, "message") + " left."
		}
		row.Behind = row.Why != ""
		rows = append(rows, row)
	}

	behind := slices.DeleteFunc(slices.Clone(rows), func(row topicRow) bool { return !row.Behind })
	return append(behind, slices.DeleteFunc(rows, func(row topicRow) bool { return row.Behind })...)
}

type chart struct {
	Title, Unit string
	Peak        int64
	Bars        []bar
}

// bar is one minute's bar in a chart on the overview page. Top is the distance from the top of the
// chart, which is 100 units high.
type bar struct {
	Time       string
	Value, Top int64
}

func (o overview) Charts() []chart {
	return []chart{
		o.chart("Throughput", "per minute", func(m minute) int64 { return m.Handled }),
		o.chart("Duplicates stopped", "per minute", func(m minute) int64 { return m.Duplicates }),
		o.chart("Outbox lag", "seconds", func(m minute) int64 { return m.LagSeconds }),
	}
}

// chart returns a bar chart with one bar for each minute, scaled so that the largest value fills it.
func (o overview) chart(title, unit string, value func(minute) int64) chart {
	c := chart{Title: title, Unit: unit}
	for _, m := range o.Minutes {
		c.Peak = max(c.Peak, value(m))
	}

	scale := max(c.Peak, 1)
	for _, m := range o.Minutes {
		n := value(m)
		c.Bars = append(c.Bars, bar{Time: m.Start.Format("15:04 UTC"), Value: n, Top: 100 * (scale - n) / scale})
	}
	return c
}
