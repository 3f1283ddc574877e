package com.github.retryproof.totals;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.runtime.checkpoint.OperatorSubtaskState;
import org.apache.flink.streaming.api.operators.KeyedProcessOperator;
import org.apache.flink.streaming.runtime.streamrecord.StreamRecord;
import org.apache.flink.streaming.util.KeyedOneInputStreamOperatorTestHarness;
import org.junit.jupiter.api.Test;

/** Times are in milliseconds, the horizon is 7,200. */
class DedupTest {
    private static final class Run extends KeyedOneInputStreamOperatorTestHarness<String, Event, Event> {
        Run(OperatorSubtaskState from) throws Exception {
            super(new KeyedProcessOperator<>(new Dedup(Duration.ofMillis(7200))), Event::id, Types.STRING);
            setup(TotalsJob.EVENT.createSerializer(getExecutionConfig().getSerializerConfig()));
            if (from != null) {
                initializeState(from);
            }
            open();
        }

        /** Processes an event and returns "counted", its dead-letter reason, or "" for a duplicate. */
        String see(String id, long amount, long at) throws Exception {
            getOutput().clear();
            processElement(new Event(id, new Account("m1", "", "USD"), amount, at, ""), at);
            List<String> out = new ArrayList<>();
            getOutput().forEach(o -> out.add("counted"));
            var uncounted = getSideOutput(Dedup.UNCOUNTED);
            if (uncounted != null) {
                for (StreamRecord<Event> r : uncounted) {
                    out.add(r.getValue().problem());
                }
                uncounted.clear();
            }
            return String.join(" ", out);
        }
    }

    @Test
    void dropsDuplicatesAndReportsConflicts() throws Exception {
        try (Run run = new Run(null)) {
            assertEquals("counted", run.see("ev_7", 3000, 0));
            assertEquals("", run.see("ev_7", 3000, 0));
            assertEquals("conflict", run.see("ev_7", 3500, 0));
            assertEquals("counted", run.see("ev_8", 3000, 0));
        }
    }

    @Test
    void keepsIdUntilDuplicatesAreLate() throws Exception {
        try (Run run = new Run(null)) {
            assertEquals("counted", run.see("ev_7", 3000, 100));
            run.processWatermark(7299);
            assertEquals("", run.see("ev_7", 3000, 100));
            run.processWatermark(7300);
            assertEquals("late", run.see("ev_7", 3000, 100));
            assertEquals(0, run.numKeyedStateEntries(), "IDs left in state");
        }
    }

    @Test
    void lateCutoffSurvivesRestore() throws Exception {
        OperatorSubtaskState checkpoint;
        try (Run run = new Run(null)) {
            assertEquals("counted", run.see("ev_7", 3000, 100));
            run.processWatermark(7300);
            checkpoint = run.snapshot(1, 0);
        }
        try (Run run = new Run(checkpoint)) { // no watermark has arrived yet
            assertEquals("late", run.see("ev_7", 3000, 100));
            assertEquals("counted", run.see("ev_9", 3000, 101));
        }
    }
}
