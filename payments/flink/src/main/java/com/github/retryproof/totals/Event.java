package com.github.retryproof.totals;

import java.util.Objects;

/**
 * A payment or a refund that has succeeded, or a record that could not be read as one.
 *
 * @param id the event's id: the same in every copy
 * @param account what it counts for; empty texts where they could not be read
 * @param amount minor units, negative for a refund
 * @param at when it happened, in milliseconds since 1970: the same in every copy
 * @param problem why it cannot be counted, or ""
 */
public record Event(String id, Account account, long amount, long at, String problem) {
    /** Tells another event under the same id from a copy. */
    int meaning() {
        return Objects.hash(account.merchant(), account.currency(), amount);
    }

    Event because(String why) {
        return new Event(id, account, amount, at, why);
    }
}
