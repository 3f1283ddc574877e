package checkurl

// An experiment is written like a Go test: a step that fails ends it, as t.Fatal would. A private
// panic unwinds it to [catch], so only the goroutine that runs the experiment may take such steps.

type unwind struct{ err error }

// stop ends the running experiment with err, unless that is nil.
func stop(err error) {
	if err != nil {
		panic(unwind{err})
	}
}

// must returns value, or ends the running experiment with err.
func must[T any](value T, err error) T {
	stop(err)
	return value
}

// catch runs steps, and returns the error that ended them early, if any.
func catch(steps func()) (err error) {
	defer func() {
		switch r := recover().(type) {
		case nil:
		case unwind:
			err = r.err
		default:
			panic(r)
		}
	}()

	steps()
	return nil
}
