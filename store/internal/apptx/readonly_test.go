package apptx

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/store"
)

// recordingConn records the statements that manage savepoints.
type recordingConn struct {
	Conn
	statements []string
}

func (c *recordingConn) Exec(_ context.Context, statement string) error {
	c.statements = append(c.statements, statement)
	return nil
}

func (*recordingConn) Check(context.Context, bool) error           { return nil }
func (*recordingConn) Commit(context.Context, []store.Write) error { return nil }

func TestReadOnly_RollbackUndoesAnUpdateOnlyIfItWasMadeThroughIt(t *testing.T) {
	t.Parallel()
	update := store.Op{Decide: func(*store.Tx) error { return nil }}
	query := func(context.Context) error { return nil }

	for _, through := range []bool{false, true} {
		ctx, conn := t.Context(), &recordingConn{}
		err := Run(ctx, Config{Conn: conn, Instance: &store.Instance{}}, func(outer *Scope) error {
			reading, err := outer.Begin(ctx, 0, true)
			if err != nil {
				return err
			}

			writer := outer
			if through {
				writer = reading
			}
			return errors.Join(writer.Update(ctx, update), outer.Do(ctx, query, "SELECT 1"), reading.Rollback(ctx))
		})

		undone := strings.Contains(strings.Join(conn.statements, ";"), "ROLLBACK TO")
		if err != nil || undone != through {
			t.Errorf("through is %v: got the statements %q and the error %v", through, conn.statements, err)
		}
	}
}
