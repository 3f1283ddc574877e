// Package backoff computes exponential retry delays.
package backoff

import (
	"math"
	"time"

	"github.com/retryproof/retryproof/internal/entropy"
)

// Doubling is a delay that doubles from Min up to Max. It requires 0 < Min <= Max.
type Doubling struct {
	Min, Max time.Duration
}

// After returns the delay after a number of consecutive failures. Values below 1 count as 1.
func (d Doubling) After(failures int) time.Duration {
	wait := d.Min
	for range failures - 1 {
		if wait >= d.Max/2 {
			return d.Max
		}
		wait *= 2
	}
	return min(wait, d.Max)
}

// Drawn returns the retry delay with jitter: a random duration between 50% and 100% of
// d.After(failures), so that retries spread out.
func (d Doubling) Drawn(failures int, r entropy.Source) time.Duration {
	half := d.After(failures) / 2
	return half + time.Duration(entropy.Fraction(r)*float64(half))
}

// AtLeast returns a lower bound on the total delay between the first and the last of tries
// attempts. It halves each delay to allow for jitter.
//
// The result saturates at the largest Duration.
func (d Doubling) AtLeast(tries int) time.Duration {
	total := time.Duration(0)
	for n := 1; n < tries; n++ {
		wait := d.After(n) / 2
		if wait == d.Max/2 { // all further delays are equal
			rest := time.Duration(tries - n)
			if wait > 0 && rest > (math.MaxInt64-total)/wait {
				return math.MaxInt64
			}
			return total + rest*wait
		}
		total += wait
	}
	return total
}
