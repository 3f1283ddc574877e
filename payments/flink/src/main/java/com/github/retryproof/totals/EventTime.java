package com.github.retryproof.totals;

import java.time.Clock;
import java.time.Duration;
import org.apache.flink.api.common.eventtime.Watermark;
import org.apache.flink.api.common.eventtime.WatermarkGenerator;
import org.apache.flink.api.common.eventtime.WatermarkOutput;

/**
 * Generates a partition's watermark from its newest event time. Future timestamps are ignored, so
 * that one producer's bad clock cannot make all other events late.
 */
final class EventTime implements WatermarkGenerator<Event> {
    /** The maximum amount by which a producer's clock may be ahead. */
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
