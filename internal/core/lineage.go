package core

// Lineage returns the result of db's method Lineage, which changes when the database may have lost
// commits, or "" if it has none.
func Lineage(db any) string {
	if db, ok := As[interface{ Lineage() string }](db); ok {
		return db.Lineage()
	}
	return ""
}
