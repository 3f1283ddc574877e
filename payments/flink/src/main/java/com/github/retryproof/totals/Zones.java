package com.github.retryproof.totals;

import java.io.Serializable;
import java.time.Instant;
import java.time.ZoneId;
import java.util.Map;

/**
 * The time zones that define merchants' day boundaries.
 *
 * @param of time zones by merchant ID
 * @param others the default time zone
 */
record Zones(Map<String, ZoneId> of, ZoneId others) implements Serializable {
    String day(String merchant, Instant at) {
        return at.atZone(of.getOrDefault(merchant, others)).toLocalDate().toString();
    }
}
