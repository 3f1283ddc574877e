package com.github.retryproof.totals;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.Map;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.runtime.checkpoint.OperatorSubtaskState;
import org.apache.flink.runtime.execution.SuppressRestartsException;
import org.apache.flink.streaming.util.AbstractStreamOperatorTestHarness;
import org.apache.flink.streaming.util.KeyedOneInputStreamOperatorTestHarness;
import org.apache.flink.types.PojoTestUtils;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Stops and restores the Totals operator at specific points. Each run has a new Flink job ID. */
class TotalsTest {
    private static final int GROUPS = 128;

    private final Services on = new Services(0);

    TotalsTest() throws Exception {}

    private final class Run extends KeyedOneInputStreamOperatorTestHarness<Account, Event, Void> {
        Run(OperatorSubtaskState from, String... flags) throws Exception {
            this(from, 1, 0, flags);
        }

        Run(OperatorSubtaskState from, int parallelism, int subtask, String... flags) throws Exception {
            super(new Totals(on.settings(flags)), Event::account, TypeInformation.of(Account.class), GROUPS, parallelism, subtask);
            if (from != null) {
                initializeState(from);
            }
            open();
        }

        void pay(String merchant, long amount) throws Exception {
            processElement(new Event("", new Account(merchant, "2026-12-22", "USD"), amount, 0, ""), 0);
        }

        /** Takes a checkpoint without sending the completion notification. */
        OperatorSubtaskState barrier(long id) throws Exception {
            return snapshot(id, 0);
        }
    }

    @Test
    void commitsOnceAcrossRestoresOfNewerAndOlderCheckpoints() throws Exception {
        String[] flags = {"--publish", "on-checkpoint"};
        OperatorSubtaskState four;
        OperatorSubtaskState seven;
        try (Run first = new Run(null, flags)) {
            first.pay("m1", 12_000);
            four = first.barrier(4);
            first.notifyOfCompletedCheckpoint(4);
            first.pay("m1", 1000);
            first.barrier(6);
            first.pay("m1", 1000);
            seven = first.barrier(7);
            assertEquals(Map.of("m1", "12000/1"), on.totals(on.job), "two commits are pending");
            first.notifyOfCompletedCheckpoint(7); // commits, but no checkpoint records that
        }
        try (Run second = new Run(seven, flags)) {
            assertEquals(Map.of("m1", "14000/3"), on.totals(on.job), "both are there, once");
            second.pay("m2", 500);
            second.barrier(8);
            second.notifyOfCompletedCheckpoint(8);
        }
        try (Run third = new Run(four, flags)) {
            assertEquals(Map.of("m1", "12000/1"), on.totals(on.job), "reverted to the checkpoint");
            third.pay("m1", 3000);
            third.barrier(5);
            third.notifyOfCompletedCheckpoint(5); // 7 and 8 were committed before
            assertEquals(Map.of("m1", "15000/2"), on.totals(on.job));
        }
    }

    @Test
    void commitsPendingResultsAfterCrash() throws Exception {
        String[] flags = {"--publish", "on-checkpoint"};
        OperatorSubtaskState seven;
        try (Run first = new Run(null, flags)) {
            first.pay("m1", 1000);
            first.barrier(6);
            first.pay("m1", 2000);
            first.pay("m2", 500);
            seven = first.barrier(7);
            first.pay("m1", 9000);
        }
        assertEquals(Map.of(), on.totals(on.job));
        for (int subtask = 0; subtask < 2; subtask++) {
            var part = AbstractStreamOperatorTestHarness.repartitionOperatorState(seven, GROUPS, 1, 2, subtask);
            new Run(part, 2, subtask, flags).close();
        }
        assertEquals(Map.of("m1", "3000/2", "m2", "500/1"), on.totals(on.job));
    }

    @Test
    void repairsMultiplePages() throws Exception {
        OperatorSubtaskState checkpoint;
        try (Run first = new Run(null)) {
            first.pay("before", 7);
            checkpoint = first.barrier(1);
            for (int i = 0; i < 2500; i++) {
                first.pay("after" + i, 1);
            }
            first.barrier(2);
            assertEquals(2501, on.totals(on.job).size());
        }
        new Run(checkpoint).close();
        assertEquals(Map.of("before", "7/1"), on.totals(on.job));
    }

    @Test
    void rebuildsEmptiedTable() throws Exception {
        OperatorSubtaskState checkpoint;
        try (Run first = new Run(null)) {
            first.pay("m1", 1000);
            checkpoint = first.barrier(1);
        }
        new Run(checkpoint).close(); // so that its generation is above that of a new table
        try (Run third = new Run(checkpoint)) {
            checkpoint = third.barrier(2);
        }
        on.deleteResults();
        try (Run fourth = new Run(checkpoint)) {
            assertEquals(Map.of("m1", "1000/1"), on.totals(on.job));
            fourth.pay("m9", 500);
            fourth.barrier(3);
        }
        new Run(checkpoint).close();
        assertEquals(Map.of("m1", "1000/1"), on.totals(on.job));
    }

    /** POJO serialization lets later versions add fields to checkpointed types. */
    @ParameterizedTest
    @ValueSource(classes = {Event.class, Account.class, Total.class, Totals.Mark.class, Totals.Pending.class})
    void stateTypesSupportSchemaEvolution(Class<?> saved) {
        PojoTestUtils.assertSerializedAsPojoWithoutKryo(saved);
    }

    @Test
    void requiresFromStartToDeleteResults() throws Exception {
        try (Run first = new Run(null)) {
            first.pay("m1", 1000);
            first.barrier(1);
        }
        var error = assertThrows(SuppressRestartsException.class, () -> new Run(null));
        assertTrue(error.getCause().getMessage().contains("--from-start"), error.getCause().getMessage());
        assertEquals(Map.of("m1", "1000/1"), on.totals(on.job));
        new Run(null, "--from-start").close();
        assertEquals(Map.of(), on.totals(on.job));
    }
}
