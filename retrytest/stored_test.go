package retrytest_test

import (
	"context"
	"encoding/json"
	"math/big"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytest"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

type (
	box[T any] struct{ Value T }

	amount   struct{ Amount int64 }
	cents    struct{ Cents int64 }
	embedded struct{ amount }
	renamed  struct{ cents }

	tree struct {
		Name     string
		Children []tree
	}
	stump struct {
		Name  string
		Twigs []stump
	}
	nested []nested

	// color panics on an invalid value, as careless enums do.
	color int
)

func (c color) MarshalText() ([]byte, error) { return []byte([]string{"", "red"}[c]), nil }

func (c *color) UnmarshalText(text []byte) error {
	*c = color(min(len(text), 1))
	return nil
}

// release defines the operations of one version of a service, and returns its other stored types.
type release func(*testing.T, *retryproof.Client[store.DB]) map[string]any

func storing(value any) release {
	return func(*testing.T, *retryproof.Client[store.DB]) map[string]any {
		return map[string]any{"event": value, "color": color(1), "big": big.NewInt(7)}
	}
}

// defining defines an operation under the last of its names.
func defining[In, Reply, Out any](names ...string) release {
	return func(t *testing.T, client *retryproof.Client[store.DB]) map[string]any {
		_, err := retryproof.Define(client, names[len(names)-1], retryproof.Operation[store.DB, In, Reply, Out]{
			Repeat:      retryproof.Never(),
			RenamedFrom: strings.Join(names[:len(names)-1], ""),
			Call:        func(context.Context, string, In) (reply Reply, err error) { return reply, nil },
			Commit:      func(context.Context, store.DB, In, Reply) (out Out, err error) { return out, nil },
		})
		if err != nil {
			t.Fatal(err)
		}
		return nil
	}
}

// checkTypes returns the report for a release, and the golden file as it is afterwards.
func checkTypes(t *testing.T, path, update string, r release) (report, golden string) {
	t.Helper()
	t.Setenv("RETRYTEST_UPDATE", update)
	client, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop"})
	if err != nil {
		t.Fatal(err)
	}

	recorder := &reporter{TB: t}
	retrytest.CheckTypes(recorder, client, path, r(t, client))
	data, _ := os.ReadFile(path)
	return recorder.report, string(data)
}

func TestCheckTypes_Changes(t *testing.T) {
	type (
		added struct {
			Currency string
			Amount   int64
		}
		retired struct {
			Amount json.RawMessage `json:",omitempty"`
		}
		tagged struct {
			Cents int64 `json:"Amount"`
		}
		unstorable struct{ _, hidden func() }
	)
	_ = unstorable{}.hidden

	for name, test := range map[string]struct {
		before, after release
		want          string // empty if the change is compatible
	}{
		"field added":       {storing(amount{}), storing(added{}), ""},
		"field retired":     {storing(amount{}), storing(retired{}), ""},
		"Go name changed":   {storing(amount{}), storing(tagged{}), ""},
		"moved to embedded": {storing(amount{}), storing(embedded{}), ""},
		"made a pointer":    {storing(box[amount]{}), storing(box[*amount]{}), ""},
		"int widened":       {storing(box[uint32]{}), storing(box[int64]{}), ""},
		"float widened":     {storing(box[float32]{}), storing(box[float64]{}), ""},
		"recursive":         {storing(tree{}), storing(tree{}), ""},
		"recursive slice":   {storing(nested{}), storing(nested{}), ""},
		"binary":            {storing(time.Time{}), storing(time.Time{}), ""},
		"self-encoding":     {storing(box[map[color]*big.Int]{}), storing(box[map[string]json.Number]{}), ""},
		"unstored reply":    {defining[int, unstorable, int]("pay"), defining[int, amount, int]("pay"), "no sample"},

		"field renamed":     {storing(amount{}), storing(cents{}), "$.Amount"},
		"field removed":     {storing(added{}), storing(amount{}), "$.Currency"},
		"in a slice":        {storing([]amount{}), storing([]cents{}), "$[0].Amount"},
		"in an array":       {storing([2]amount{}), storing([1]amount{}), "$[1]"},
		"in a map":          {storing(map[int]*amount{}), storing(map[int]*cents{}), ".Amount"},
		"behind a pointer":  {storing(box[*amount]{}), storing(box[*cents]{}), "$.Value.Amount"},
		"in an embedded":    {storing(embedded{}), storing(renamed{}), "$.Amount"},
		"recursive renamed": {storing(tree{}), storing(stump{}), "$.Children"},
		"int narrowed":      {storing(box[int64]{}), storing(box[int32]{}), "Value"},
		"sign dropped":      {storing(box[int32]{}), storing(box[uint64]{}), "Value"},
		"sign added":        {storing(box[uint64]{}), storing(box[int64]{}), "Value"},
		"int to float":      {storing(box[int64]{}), storing(box[float64]{}), "Value"},
		"float narrowed":    {storing(box[float64]{}), storing(box[float32]{}), "Value"},
		"int to string":     {storing(box[int]{}), storing(box[string]{}), "Value"},
		"string to bytes":   {storing(box[string]{}), storing(box[[]byte]{}), "event"},
		"string to enum":    {storing(box[string]{}), storing(box[color]{}), "Value"},
		"any narrowed":      {storing(box[any]{}), storing(box[map[string]any]{}), "Value"},
		"map key narrowed":  {storing(map[string]int{}), storing(map[int]int{}), "event"},
		"binary to JSON":    {storing(time.Time{}), storing(""), "event"},
		"no example": {storing(amount{}), storing(struct {
			amount
			At netip.Addr
		}{}), "netip.Addr"},

		"input":              {defining[amount, int, int]("pay"), defining[cents, int, int]("pay"), "shop/pay input"},
		"reply":              {defining[int, amount, int]("pay"), defining[int, cents, int]("pay"), "shop/pay reply"},
		"result":             {defining[int, int, amount]("pay"), defining[int, int, cents]("pay"), "shop/pay result"},
		"rename declared":    {defining[int, int, int]("pay"), defining[int, int, int]("pay", "charge"), ""},
		"rename with a loss": {defining[amount, int, int]("pay"), defining[cents, int, int]("pay", "charge"), "$.Amount"},
		"operation renamed":  {defining[int, int, int]("pay"), defining[int, int, int]("charge"), "RenamedFrom"},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "testdata", "stored.txt")
			report, before := checkTypes(t, path, "1", test.before)
			if report != "" {
				t.Fatal(report)
			}

			report, after := checkTypes(t, path, "", test.after)
			if !strings.Contains(report, test.want) || (report == "") != (test.want == "") || after != before {
				t.Errorf("got report %q, want %q and an unchanged file:\n%s", report, test.want, after)
			}
		})
	}
}

func TestCheckTypes_RenamedServiceWithoutOperations(t *testing.T) {
	path := filepath.Join(t.TempDir(), "stored.txt")
	checkTypes(t, path, "1", storing(amount{}))
	client, err := retryproof.New(memory.New(), retryproof.Config{Service: "store"})
	if err != nil {
		t.Fatal(err)
	}

	recorder := &reporter{TB: t}
	retrytest.CheckTypes(recorder, client, path, storing(amount{})(t, client))
	if !strings.Contains(recorder.report, "service shop") {
		t.Errorf("got report %q, want the former name", recorder.report)
	}
}

func TestCheckTypes_UpdateKeepsEarlierVersions(t *testing.T) {
	type second struct {
		amount
		Currency string
	}
	path := filepath.Join(t.TempDir(), "stored.txt")

	if report, golden := checkTypes(t, path, "", storing(amount{})); report == "" || golden != "" {
		t.Fatalf("without a file: got report %q and file %q, want a failure and no file", report, golden)
	}
	_, first := checkTypes(t, path, "1", storing(amount{}))
	report, both := checkTypes(t, path, "1", storing(second{}))
	if report != "" || !strings.HasPrefix(both, first) || strings.Count(both, "\n") != strings.Count(first, "\n")+1 {
		t.Fatalf("got report %q, want one more line in:\n%s", report, both)
	}
	if report, golden := checkTypes(t, path, "1", storing(second{})); report != "" || golden != both {
		t.Errorf("a second update: got report %q and file:\n%s", report, golden)
	}

	for _, incompatible := range []any{amount{}, cents{}} {
		if report, golden := checkTypes(t, path, "1", storing(incompatible)); report == "" || golden != both {
			t.Errorf("an update hid the change to %T:\n%s", incompatible, golden)
		}
	}
}
