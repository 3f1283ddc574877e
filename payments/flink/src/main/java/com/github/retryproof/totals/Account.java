package com.github.retryproof.totals;

import java.util.Objects;

/**
 * What a total is kept for.
 *
 * @param merchant the merchant's id
 * @param day a date as text, 2026-12-22, in the merchant's time zone
 * @param currency ISO 4217
 */
public record Account(String merchant, String day, String currency) {
    /** A record's own hash may differ between Java versions, and Flink finds state by it. */
    @Override
    public int hashCode() {
        return Objects.hash(merchant, day, currency);
    }
}
