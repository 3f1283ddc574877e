package com.github.retryproof.totals;

import java.io.Serializable;
import java.time.Instant;
import java.time.ZoneId;
import java.util.Map;

/**
 * Where merchants are, and so when their days begin.
 *
 * @param of the zones by merchant
 * @param others the zone of all others
 */
record Zones(Map<String, ZoneId> of, ZoneId others) implements Serializable {
    String day(String merchant, Instant at) {
        return at.atZone(of.getOrDefault(merchant, others)).toLocalDate().toString();
    }
}
