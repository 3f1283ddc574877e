package com.github.retryproof.totals;

/**
 * The result for an account.
 *
 * @param total payments less refunds, in minor units
 * @param count how many events are in it
 */
public record Total(long total, long count) {
    Total plus(long amount) {
        return new Total(Math.addExact(total, amount), count + 1);
    }
}
