package core

import "net/url"

// DeadLetterID returns the ID by which logs, lists and operators' actions refer to a dead letter. owner is
// the name of its subscription, or an [OutboxName].
func DeadLetterID(owner, key string) string { return owner + "/" + url.PathEscape(key) }

// TopicPrefix begins the [OutboxName] of a named topic. It cannot begin the name of a subscription, which
// has no colon.
const TopicPrefix = "topic:"

// OutboxName returns the name under which operators find a topic's unsent dead letters. It takes the
// place of a subscription's name, and is empty for the default topic.
func OutboxName(topic string) string {
	if topic == "" {
		return ""
	}
	return TopicPrefix + topic
}
