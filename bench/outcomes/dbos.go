package main

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strconv"
	"time"

	"github.com/dbos-inc/dbos-transact-golang/dbos"
	"github.com/jackc/pgx/v5/pgxpool"
)

type dbosLibrary struct{ care }

const dbosQueue, dbosWorkflow = "calls", "call"

// DBOS fills a free worker only when it polls, so its default of a second would leave workers idle.
const dbosPollInterval = 100 * time.Millisecond

func (l dbosLibrary) settings() string {
	if l.neverRepeat {
		return "one attempt"
	}
	if l.lag > 0 {
		return "retry and recovery after " + formatDuration(l.lag)
	}
	return "retry after 0.1 to 5 s, immediate recovery" // its defaults
}

// launch starts DBOS under the executor ID name, with the workflow that makes one call.
func (l dbosLibrary) launch(ctx context.Context, pool *pgxpool.Pool, api providerClient, name string) (dbos.Context, error) {
	app, err := dbos.NewContext(ctx, dbos.Config{
		AppName:            "bench",
		ApplicationVersion: "1",
		ExecutorID:         name, // a process recovers the workflows of its predecessor
		SystemDBPool:       pool,
		Logger:             slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return nil, err
	}

	workflow := func(ctx dbos.Context, number int) (string, error) { return l.call(ctx, api, number) }
	dbos.RegisterWorkflow(app, workflow, dbos.WithWorkflowName(dbosWorkflow))
	return app, dbos.Launch(app)
}

// call is the DBOS workflow that makes the provider call with the given number. If l.care is set,
// it treats a call that a crash may have interrupted with caution: it fails (neverRepeat), or waits
// for the provider's search to catch up (lag).
func (l dbosLibrary) call(ctx dbos.Context, api providerClient, number int) (string, error) {
	key, err := dbos.GetWorkflowID(ctx)
	if err != nil {
		return "", err
	}

	// After a crash, DBOS reruns a step immediately, whatever its retry options. A careful workflow
	// has to detect that itself. Its first step stores the process ID, and DBOS replays that result on
	// recovery. So a different ID means that the workflow began in another process.
	recovered := false
	if l.care != (care{}) {
		first, err := dbos.RunAsStep(ctx, func(context.Context) (int, error) { return os.Getpid(), nil })
		if err != nil {
			return "", err
		}
		recovered = first != os.Getpid()
	}

	options := []dbos.StepOption{dbos.WithStepMaxRetries(maxAttempts - 1)}
	if l.neverRepeat {
		options = append(options, dbos.WithStepRetryPredicate(neverSent))
	}
	if l.lag > 0 {
		options = append(options, dbos.WithStepBaseInterval(l.lag), dbos.WithStepMaxInterval(l.lag))
	}

	step := func(ctx context.Context) (string, error) {
		if recovered && l.neverRepeat {
			return "", errors.New("the call may have been made before a crash")
		}
		if recovered {
			time.Sleep(l.lag)
			recovered = false
		}
		return key, api.callUnlessFound(ctx, key, number)
	}
	return dbos.RunAsStep(ctx, step, options...)
}

// enqueue creates DBOS's tables and enqueues one workflow per call. It returns the function that
// lists the calls that have not succeeded.
func (l dbosLibrary) enqueue(ctx context.Context, pool *pgxpool.Pool, calls int) (_ listFunc, err error) {
	own, err := pgxpool.NewWithConfig(ctx, pool.Config()) // for Shutdown to close
	if err != nil {
		return nil, err
	}

	// Nothing runs yet, because only the workers register the queue.
	app, err := l.launch(ctx, own, providerClient{}, "enqueuer")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, dbos.Shutdown(app, time.Minute)) }()

	for number := range calls {
		id := dbos.WithEnqueueWorkflowID(strconv.Itoa(number))
		if _, err := dbos.Enqueue[string](app, dbosQueue, dbosWorkflow, number, id); err != nil {
			return nil, err
		}
	}

	const open = `SELECT workflow_uuid::int, status IN ('ENQUEUED', 'PENDING')
		FROM dbos.workflow_status WHERE status <> 'SUCCESS'`
	return listByQuery(pool, open), nil
}

// work runs queued workflows until the process is killed.
func (l dbosLibrary) work(ctx context.Context, pool *pgxpool.Pool, api providerClient, name string) error {
	app, err := l.launch(ctx, pool, api, name)
	if err != nil {
		return err
	}
	_, err = dbos.RegisterQueue(app, dbosQueue,
		dbos.WithWorkerConcurrency(concurrency), dbos.WithQueueBasePollingInterval(dbosPollInterval))
	if err != nil {
		return err
	}
	<-app.Done()
	return app.Err()
}
