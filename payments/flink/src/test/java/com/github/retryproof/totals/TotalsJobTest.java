package com.github.retryproof.totals;

import static com.github.retryproof.totals.Services.NOON;

import java.nio.file.Path;
import java.util.Map;
import java.util.Random;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.ExternalizedCheckpointRetention;
import org.apache.flink.configuration.RestartStrategyOptions;
import org.apache.flink.configuration.StateRecoveryOptions;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.testutils.MiniClusterResourceConfiguration;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.test.junit5.InjectMiniCluster;
import org.apache.flink.test.junit5.MiniClusterExtension;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

/** Tests the whole job with Kafka, PostgreSQL and an in-process cluster. */
class TotalsJobTest {
    @RegisterExtension
    static final MiniClusterExtension CLUSTER = new MiniClusterExtension(new MiniClusterResourceConfiguration.Builder()
            .setNumberTaskManagers(2)
            .setNumberSlotsPerTaskManager(2)
            .build());

    /** The cluster numbers task managers in the order of their starts. */
    private static int firstTaskManager;

    /** Version 1 of the job counts declined payments too. */
    static final class DeclinedToo extends EventReader {
        DeclinedToo(Zones zones) {
            super(zones);
        }

        @Override
        int sign(String type) {
            return type.equals("payment.declined") ? 1 : super.sign(type);
        }
    }

    private static JobClient start(Services on, int parallelism, String from, EventReader reader) throws Exception {
        return start(on, parallelism, 3_600_000, from, reader); // tests trigger checkpoints manually
    }

    static JobClient start(Services on, int parallelism, long checkpointMillis, String from, EventReader reader, String... more)
            throws Exception {
        Configuration c = new Configuration();
        c.set(CheckpointingOptions.CHECKPOINTS_DIRECTORY, Path.of("target/checkpoints").toAbsolutePath().toUri().toString());
        c.set(CheckpointingOptions.EXTERNALIZED_CHECKPOINT_RETENTION, ExternalizedCheckpointRetention.RETAIN_ON_CANCELLATION);
        c.set(RestartStrategyOptions.RESTART_STRATEGY, "fixed-delay");
        c.set(RestartStrategyOptions.RESTART_STRATEGY_FIXED_DELAY_ATTEMPTS, 100);
        c.set(RestartStrategyOptions.RESTART_STRATEGY_FIXED_DELAY_DELAY, java.time.Duration.ofMillis(100));
        if (from != null) {
            c.set(StateRecoveryOptions.SAVEPOINT_PATH, from);
        }
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment(c);
        env.setParallelism(parallelism);
        env.enableCheckpointing(checkpointMillis);
        TotalsJob.build(env, on.settings(more), reader);
        return env.executeAsync();
    }

    static EventReader reader() {
        return new EventReader(new Zones(Map.of(), java.time.ZoneOffset.UTC));
    }

    @Test
    void upgradeUndoesWritesAfterCheckpoint(@InjectMiniCluster MiniCluster cluster) throws Exception {
        try (Services on = new Services(3)) {
            JobClient v1 = start(on, 2, null, new DeclinedToo(new Zones(Map.of(), java.time.ZoneOffset.UTC)));
            on.send("payment.succeeded", "pay_1", "m1", 12_000, NOON);
            on.await(on.job, Map.of("m1", "12000/1"));
            String checkpoint = cluster.triggerCheckpoint(v1.getJobID()).get();
            on.send("payment.succeeded", "pay_7", "m1", 3000, NOON);
            on.send("payment.declined", "pay_8", "m2", 500, NOON);
            on.await(on.job, Map.of("m1", "15000/2", "m2", "500/1"));
            v1.cancel().get();

            JobClient v2 = start(on, 1, checkpoint, reader());
            on.await(on.job, Map.of("m1", "15000/2"));
            v2.cancel().get();
        }
    }

    @Test
    void deduplicatesAndDeadLettersAfterCrash(@InjectMiniCluster MiniCluster cluster) throws Exception {
        try (Services on = new Services(3)) {
            JobClient job = start(on, 2, null, reader());
            on.send("payment.succeeded", "pay_1", "m1", 12_000, NOON);
            on.await(on.job, Map.of("m1", "12000/1"));
            cluster.triggerCheckpoint(job.getJobID()).get();
            on.send("payment.succeeded", "pay_7", "m1", 3000, NOON);
            on.await(on.job, Map.of("m1", "15000/2"));

            cluster.startTaskManager();
            cluster.terminateTaskManager(firstTaskManager++).get();
            on.send("payment.succeeded", "pay_7", "m1", 3000, NOON); // duplicate
            on.send("payment.succeeded", "pay_1", "m1", 9999, NOON); // same ID, different amount
            on.send("payment.succeeded", "pay_8:SUCCEEDED", "m1", "{\"amount\":\"many\"}");
            on.send("refund.succeeded", "ref_1", "m1", 1000, NOON);
            on.await(on.job, Map.of("m1", "14000/3"));
            on.awaitDeadLetters("conflict", "unreadable: {\"amount\":\"many\"}");
            job.cancel().get();
        }
    }

    /** Pass -Dkills=30 for a longer run. */
    @Test
    void totalsSurviveTaskManagerFailures(@InjectMiniCluster MiniCluster cluster) throws Exception {
        try (Services on = new Services(4)) {
            JobClient job = start(on, 2, 500, null, reader());
            Load load = new Load(on, new Random());
            Thread sender = new Thread(load);
            sender.start();
            load.awaitCounted(1);
            for (int i = 0; i < Integer.getInteger("kills", 3); i++) {
                long counted = load.counted();
                cluster.startTaskManager();
                cluster.terminateTaskManager(firstTaskManager++).get();
                load.awaitCounted(counted + 1);
                System.out.println("kill " + (i + 1) + ": " + load.counted() + " of " + load.sent() + " events counted");
            }
            load.stop();
            sender.join();
            load.awaitCounted(load.sent());
            on.await(on.job, load.totals());
            job.cancel().get();
        }
    }
}
