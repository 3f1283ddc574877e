package storetest

import (
	"context"
	"reflect"

	"github.com/retryproof/retryproof/store"
)

// optionalMethods are those that package store lists under "Optional methods".
var optionalMethods = []string{
	"Lineage", "RecordRestore", "RecordCopy", "Shards", "CheckRegion", "Linearizable", "IsFault", "Diagnose",
	"RequireFeatures", "ConnectionPool", "SendHint", "BilledPerRequest", "Mark", "Atomically",
}

// underlying checks that an application's wrapper would not hide the driver's optional methods.
func underlying(fx *fixture) {
	fx.wantUnderlying(fx.DB)
	if fx.traits.RowsOnly {
		return
	}

	err := fx.inTransaction(func(_ context.Context, tx store.DB) error {
		fx.wantUnderlying(tx)
		return nil
	})
	check(fx, "transaction error", err, nil)
}

func (fx *fixture) wantUnderlying(db store.DB) {
	driver := reflect.TypeOf(db)
	if reflect.TypeOf(db.Underlying()) == driver {
		return
	}
	for _, name := range optionalMethods {
		if _, has := driver.MethodByName(name); has {
			fx.Errorf("%s has the method %s, so its Underlying must return itself, not %T", driver, name, db.Underlying())
		}
	}
}
