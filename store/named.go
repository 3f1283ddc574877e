package store

import "context"

// Named returns a view of db that sets [Op.Name] on every update. Use it with helpers that build
// the Op themselves, such as [UpdateResult] and [Sweep].
func Named(db DB, name string) DB { return namedDB{db, name} }

type namedDB struct {
	DB
	name string
}

func (n namedDB) Update(ctx context.Context, op Op) error {
	op.Name = n.name
	return n.DB.Update(ctx, op)
}
