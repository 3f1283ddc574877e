package recipes

import (
	"context"
	"database/sql"
	"fmt"

	"gorm.io/gorm"

	"github.com/retryproof/retryproof"
)

// User is a GORM model.
type User struct{ Email string }

// SignUp creates a user and starts the welcome job, both or neither.
func SignUp(ctx context.Context, orm *gorm.DB, welcome *retryproof.Job[*sql.Tx, string], email string) error {
	return orm.WithContext(ctx).Transaction(func(orm *gorm.DB) error {
		if err := orm.Create(&User{Email: email}).Error; err != nil {
			return err
		}
		tx, err := sqlTx(orm)
		if err != nil {
			return err
		}
		_, err = welcome.Start(ctx, tx, email)
		return err
	})
}

// sqlTx returns the transaction that orm is in.
func sqlTx(orm *gorm.DB) (*sql.Tx, error) {
	conn := orm.Statement.ConnPool
	if prepared, ok := conn.(*gorm.PreparedStmtTX); ok { // with gorm.Config.PrepareStmt
		conn = prepared.Tx
	}
	tx, ok := conn.(*sql.Tx)
	if !ok {
		return nil, fmt.Errorf("GORM's connection is a %T, not a transaction", conn)
	}
	return tx, nil
}
