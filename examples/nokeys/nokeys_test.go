package nokeys

import (
	"database/sql"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	_ "github.com/retryproof/retryproof/store/sqlite" // only for its database/sql driver
)

var unsafe = flag.Bool("unsafe", false, "test SaveUnsafely, which fails")

func TestPut_RetryChangesNothing(t *testing.T) {
	t.Parallel()
	save := SaveSafely
	if *unsafe {
		save = SaveUnsafely
	}
	checkRetry(t, save)
}

func checkRetry(t testing.TB, save Save) {
	db := openDatabase(t)
	handler := Handler(db, save)

	put(t, handler, "/addresses/ann?city=Oslo")
	first := dump(t, db) // every row of every table

	put(t, handler, "/addresses/ann?city=Oslo")
	second := dump(t, db)

	if !slices.Equal(first, second) {
		t.Errorf("the retry changed the database\nbefore: %q\nafter:  %q", first, second)
	}
}

func TestPut_UnsafeHandlerFailsAsThePageShows(t *testing.T) {
	t.Parallel()
	failure := &recorder{TB: t}
	checkRetry(failure, SaveUnsafely)
	if failure.message == "" {
		t.Fatal("the test accepts a handler that sends two emails")
	}

	shown := testservice.FindBlock(t, "do-you-need-this.md", "--- FAIL").Text
	for line := range strings.Lines(failure.message) {
		if !strings.Contains(shown, line) {
			t.Errorf("the page does not show %q", line)
		}
	}
}

// A handler that did nothing would pass the test of retries too.
func TestPut_EachChangeSendsAnEmail(t *testing.T) {
	t.Parallel()
	db := openDatabase(t)
	put(t, Handler(db, SaveSafely), "/addresses/ann?city=Oslo")
	put(t, Handler(db, SaveSafely), "/addresses/ann?city=Rome")

	want := []string{
		"addresses [ann Rome]",
		"emails [1 ann Your address has changed]",
		"emails [2 ann Your address has changed]",
	}
	if got := dump(t, db); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// recorder keeps an error instead of failing the test.
type recorder struct {
	testing.TB
	message string
}

func (r *recorder) Errorf(format string, args ...any) { r.message = fmt.Sprintf(format, args...) }

func put(t testing.TB, handler http.Handler, target string) {
	response := httptest.NewRecorder()
	handler.ServeHTTP(response, httptest.NewRequest(http.MethodPut, target, nil))
	if response.Code != http.StatusOK {
		t.Fatalf("got %d %s, want 200", response.Code, response.Body)
	}
}

// dump returns every row of every table. It asks the database for the tables, so that it includes those
// that the test's author does not know. On PostgreSQL and MySQL, query information_schema.tables.
func dump(t testing.TB, db *sql.DB) []string {
	var lines []string
	for _, table := range query(t, db, "SELECT name FROM sqlite_schema WHERE type = 'table'") {
		for _, row := range query(t, db, fmt.Sprint("SELECT * FROM ", table[0])) {
			lines = append(lines, fmt.Sprint(table[0], " ", row))
		}
	}
	slices.Sort(lines)
	return lines
}

func query(t testing.TB, db *sql.DB, statement string) [][]any {
	rows, err := db.Query(statement)
	check(t, err)
	defer func() { _ = rows.Close() }()
	columns, err := rows.Columns()
	check(t, err)

	var result [][]any
	for rows.Next() {
		values := make([]any, len(columns))
		pointers := make([]any, len(columns))
		for i := range values {
			pointers[i] = &values[i]
		}
		check(t, rows.Scan(pointers...))
		result = append(result, values)
	}
	check(t, rows.Err())
	return result
}

func openDatabase(t testing.TB) *sql.DB {
	db, err := sql.Open("sqlite", ":memory:")
	check(t, err)
	t.Cleanup(func() { _ = db.Close() })
	db.SetMaxOpenConns(1) // each connection would have a separate database

	_, err = db.Exec(Schema)
	check(t, err)
	return db
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
