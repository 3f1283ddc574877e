package saga_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/saga"
	"github.com/retryproof/retryproof/store"
)

func TestOnEnd_StartsSeveralJobsWithTheScopeOfTheSaga(t *testing.T) {
	t.Parallel()
	inShop(t, func(s *shop) {
		client := newClient(s.T, s.db)
		var jobs []*retryproof.Job[store.DB, order]
		for _, name := range []string{"receipt", "invoice"} {
			job, err := retryproof.DefineJob(client, name, func(context.Context, order) error { return nil })
			s.must(err)
			jobs = append(jobs, job)
		}

		startJobs := func(ctx context.Context, tx store.DB, ended saga.Record[order]) error {
			for _, job := range jobs {
				if _, err := job.Start(ctx, tx, ended.State, retryproof.OncePer(ended.Scope)); err != nil {
					return err
				}
			}
			return nil
		}
		checkout, err := saga.Define(client, "checkout", s.call("ship"), saga.OnEnd(startJobs))
		s.must(err)

		r := s.run(client, checkout)
		s.must(r.start(tea))
		s.pass(10 * time.Second)

		ended, err := checkout.Get(s.Context(), checkout.ID(scope))
		s.must(err)
		check(s.T, "status", ended.Status, saga.Completed)
		for i, job := range jobs {
			record, err := job.Get(s.Context(), job.ID(ended.Scope))
			s.must(err)
			check(s.T, fmt.Sprint("job ", i), record.State, retrytype.StateSucceeded)
		}
	})
}
