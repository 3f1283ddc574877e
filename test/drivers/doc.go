// Package drivers tests the patterns and the payment service's tables on the real database drivers.
package drivers
