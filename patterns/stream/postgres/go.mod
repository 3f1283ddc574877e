module github.com/retryproof/retryproof/patterns/stream/postgres

go 1.26.0

require (
	github.com/jackc/pglogrepl v0.0.0-20251213150135-2e8d0df862c1
	github.com/jackc/pgx/v5 v5.13.0
	github.com/retryproof/retryproof v0.0.0
	github.com/retryproof/retryproof/store/postgres v0.0.0-00010101000000-000000000000
)

require (
	github.com/jackc/pgio v1.0.0 // indirect
	github.com/jackc/pgpassfile v1.0.0 // indirect
	github.com/jackc/pgservicefile v0.0.0-20240606120523-5a60cdf6a761 // indirect
	github.com/jackc/puddle/v2 v2.2.3 // indirect
	golang.org/x/sync v0.22.0 // indirect
	golang.org/x/text v0.41.0 // indirect
)

replace github.com/retryproof/retryproof => ../../..

replace github.com/retryproof/retryproof/store/postgres => ../../../store/postgres
