package com.github.retryproof.totals;

import java.time.Clock;
import java.time.Duration;
import org.apache.flink.api.common.eventtime.Watermark;
import org.apache.flink.api.common.eventtime.WatermarkGenerator;
import org.apache.flink.api.common.eventtime.WatermarkOutput;

/**
 * The watermark of one partition: the newest event time in it. An event from the future does
 * not move it, or one wrong clock would make everybody else's events late.
 */
final class EventTime implements WatermarkGenerator<Event> {
    /** How far a clock may be ahead of this machine's. */
    static final Duration TOLERANCE = Duration.ofMinutes(1);

    private final Clock clock;
    private long newest = Long.MIN_VALUE;

    EventTime(Clock clock) {
        this.clock = clock;
    }

    @Override
    public void onEvent(Event event, long timestamp, WatermarkOutput output) {
        if (event.at() > newest && event.at() <= clock.millis() + TOLERANCE.toMillis()) {
            newest = event.at();
        }
    }

    @Override
    public void onPeriodicEmit(WatermarkOutput output) {
        output.emitWatermark(new Watermark(newest));
    }
}
