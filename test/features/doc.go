// Package features tests a service that has only some of the tables, on SQLite.
package features
