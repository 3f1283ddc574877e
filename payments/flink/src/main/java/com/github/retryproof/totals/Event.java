package com.github.retryproof.totals;

import java.util.Objects;

/**
 * A successful payment or refund, or a record that failed to parse as one.
 *
 * @param id the event ID, which is identical in duplicates
 * @param account the aggregation key; fields that failed to parse are empty
 * @param amount the amount in minor units, negative for a refund
 * @param at the event time in epoch milliseconds, which is identical in duplicates
 * @param problem the reason the event cannot be counted, or ""
 */
public record Event(String id, Account account, long amount, long at, String problem) {
    /** Distinguishes a duplicate from a different event with the same ID. */
    int fingerprint() {
        return Objects.hash(account.merchant(), account.currency(), amount);
    }

    Event withProblem(String reason) {
        return new Event(id, account, amount, at, reason);
    }
}
