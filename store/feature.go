package store

// Feature names a group of the library's tables. The SQL drivers and package migration accept a
// list of features, so that a database needs only the tables that the application uses.
type Feature string

// The features. A subscription without a broker needs both FeatureOutbox and FeatureInbox.
const (
	FeatureKeys       Feature = "keys"       // retryproof.Once and transactional HTTP handlers
	FeatureOperations Feature = "operations" // retryproof.Define and handlers that call a provider
	FeatureOutbox     Feature = "outbox"     // Client.Publish
	FeatureInbox      Feature = "inbox"      // Client.Subscribe
)
