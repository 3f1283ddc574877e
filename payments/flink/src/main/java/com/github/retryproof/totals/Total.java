package com.github.retryproof.totals;

/**
 * The running total of an account.
 *
 * @param total payments minus refunds, in minor units
 * @param count the number of events included
 */
public record Total(long total, long count) {
    Total plus(long amount) {
        return new Total(Math.addExact(total, amount), count + 1);
    }
}
