package com.github.retryproof.totals;

import java.util.Objects;

/**
 * The aggregation key of a total.
 *
 * @param merchant the merchant ID
 * @param day an ISO date such as 2026-12-22, in the merchant's time zone
 * @param currency the ISO 4217 code
 */
public record Account(String merchant, String day, String currency) {
    /** Flink partitions state by this hash, and a record's default may change between Java versions. */
    @Override
    public int hashCode() {
        return Objects.hash(merchant, day, currency);
    }
}
