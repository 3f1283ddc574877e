package store

// Feature names a group of the library's tables. The SQL drivers and package migration accept a
// list of features, so that a database needs only the tables that the application uses.
type Feature string

// These features each select a group of the library's tables for the database to include.
// Subscribing to events without a message broker needs both FeatureOutbox and FeatureInbox.
const (
	// FeatureKeys selects the table of requests, which retryproof.Once and transactional HTTP
	// handlers need.
	FeatureKeys Feature = "keys"
	// FeatureOperations selects the tables that record external calls, which retryproof.Define and
	// handlers that call a provider need. It includes FeatureKeys.
	FeatureOperations Feature = "operations"
	// FeatureOutbox selects the tables for outgoing events, which Client.Publish needs.
	FeatureOutbox Feature = "outbox"
	// FeatureInbox selects the tables that deduplicate received events, which Client.Subscribe needs.
	FeatureInbox Feature = "inbox"
	// FeatureSchedules selects the tables of periodic jobs, which Client.Every needs.
	FeatureSchedules Feature = "schedules"
)

// MigrationStep is one step of a driver's schema migration.
type MigrationStep struct {
	// Object is what the step creates, such as "table payments" or "column payments.note".
	Object string
	// Applied reports whether Object already exists.
	Applied bool
	// SQL applies the step and Undo reverts it. They are empty for drivers without SQL.
	SQL, Undo string
}
