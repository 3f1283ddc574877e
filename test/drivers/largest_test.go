package drivers

// People write math.MaxInt, or the longest Duration, to mean "no limit". This file tries that in each numeric
// field of each public configuration, which it finds by reflection, so that a new field is tried too.

import (
	"math"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
)

// A configuration is a struct of settings, with a function that uses them.
type configuration struct {
	settings reflect.Type

	// use returns the error of the start-up. Without one, it does some work, and fails the test if that goes wrong.
	use func(t *testing.T, settings any) error
}

// configurations is the table of the test. largest_services_test.go adds the drivers that need a server.
var configurations = map[string]configuration{
	"retryproof.Config":             inVirtualTime(useClient),
	"retryproof.SubscriptionConfig": inVirtualTime(useSubscription),
	"retryproof.JobConfig":          inVirtualTime(useJob),
	"retryproof.Operation":          inVirtualTime(useOperation),
	"retryproof.Repeat":             inVirtualTime(useRepeat),
	"retryproof.ScheduleConfig":     inVirtualTime(useSchedule),
	"extend.Task":                   inVirtualTime(useTask),
	"saga":                          inVirtualTime(useSaga),
	"idempotency":                   inVirtualTime(useKeys),
	"client.Config":                 inVirtualTime(useTransport),
	"webhook.Config":                inVirtualTime(useWebhook),
	"notify.Config":                 inVirtualTime(useNotifier),
	"stream.Config":                 inVirtualTime(useStream),
	"window":                        inVirtualTime(useWindow),
	"deadline":                      inVirtualTime(useDeadline),
	"region.Config":                 inVirtualTime(useRouter),
	"reconcile.Config":              inVirtualTime(useReconciliation),
	"payments":                      inVirtualTime(usePayments),
	"sqlite.Config":                 inRealTime(useSQLite),
}

func inRealTime[C any](use func(*testing.T, C) error) configuration {
	return configuration{reflect.TypeFor[C](), func(t *testing.T, settings any) error { return use(t, settings.(C)) }}
}

func inVirtualTime[C any](use func(*testing.T, C) error) configuration {
	return inRealTime(func(t *testing.T, settings C) (err error) {
		synctest.Test(t, func(t *testing.T) { err = use(t, settings) })
		return err
	})
}

// numericFields returns the paths of the numbers and durations in a struct, such as "Retention.Keys".
func numericFields(t reflect.Type) (paths []string) {
	for field := range t.Fields() {
		switch name := field.Type.String(); {
		case !field.IsExported():
		case name == "int", name == "int64", name == "float64", name == "time.Duration":
			paths = append(paths, field.Name)
		case field.Type.Kind() == reflect.Struct:
			for _, inner := range numericFields(field.Type) {
				paths = append(paths, field.Name+"."+inner)
			}
		}
	}
	return paths
}

// withLargest returns a struct whose field at path has the largest value, and whose other fields are zero.
func withLargest(t reflect.Type, path string) any {
	settings := reflect.New(t).Elem()
	field := settings
	for name := range strings.SplitSeq(path, ".") {
		field = field.FieldByName(name)
	}

	if field.CanFloat() {
		field.SetFloat(math.MaxInt)
	} else {
		field.SetInt(math.MaxInt)
	}
	return settings.Interface()
}

func TestSettings_LargestValueWorksOrIsRejectedByName(t *testing.T) {
	t.Parallel()
	for name, c := range configurations {
		t.Run(name+"/defaults", func(t *testing.T) {
			t.Parallel()
			must(t, c.use(t, reflect.Zero(c.settings).Interface()))
		})

		for _, path := range numericFields(c.settings) {
			t.Run(name+"/"+path, func(t *testing.T) {
				t.Parallel()
				err := c.use(t, withLargest(c.settings, path))
				if err == nil {
					return
				}

				t.Log("rejected:", err)
				if field := path[strings.LastIndex(path, ".")+1:]; !strings.Contains(err.Error(), field) {
					t.Errorf("the error does not name %s", field)
				}
			})
		}
	}
}
