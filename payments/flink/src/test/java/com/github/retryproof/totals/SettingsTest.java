package com.github.retryproof.totals;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Instant;
import org.junit.jupiter.api.Test;

class SettingsTest {
    @Test
    void reportsAllInvalidFlags() {
        String[] args = {"--queue", "nats://h", "--publish", "now", "--horizon-seconds", "2h", "--time-zones", "m1=Mars", "--stor", "x"};
        String message = assertThrows(IllegalArgumentException.class, () -> Settings.parse(args)).getMessage();
        for (String flag : new String[] {"--stor ", "--queue", "--store", "--publish", "--horizon-seconds", "Mars", "usage"}) {
            assertTrue(message.contains(flag), flag + " is not in: " + message);
        }
    }

    @Test
    void requiresOnlyQueueAndStore() throws Exception {
        Settings s = Settings.parse(new String[] {"--queue", "kafka://a:1,b:2/events", "--store", "postgres://u@h/d"});
        assertEquals("totals", s.job());
        assertEquals(7200, s.horizon().toSeconds());
        assertEquals("2026-12-22", s.zones().day("m1", Instant.parse("2026-12-22T23:30:00Z")));
    }

    @Test
    void parsesTimeZones() throws Exception {
        Settings s = Settings.parse(new String[] {
            "--queue", "kafka://a:1/events", "--store", "file:/x", "--time-zones", "m1=Europe/Berlin;*=America/New_York"
        });
        Instant at = Instant.parse("2026-12-22T23:30:00Z");
        assertEquals("2026-12-23", s.zones().day("m1", at));
        assertEquals("2026-12-22", s.zones().day("m2", at.plusSeconds(3600)));
    }
}
