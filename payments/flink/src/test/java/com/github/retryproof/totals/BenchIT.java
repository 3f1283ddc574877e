package com.github.retryproof.totals;

import java.lang.management.ManagementFactory;
import java.lang.management.ThreadInfo;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.runtime.testutils.MiniClusterResourceConfiguration;
import org.apache.flink.test.junit5.MiniClusterExtension;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

/** Benchmarks without assertions. Run them with scripts/flink.sh bench. */
class BenchIT {
    @RegisterExtension
    static final MiniClusterExtension CLUSTER = new MiniClusterExtension(new MiniClusterResourceConfiguration.Builder()
            .setNumberTaskManagers(1)
            .setNumberSlotsPerTaskManager(4)
            .build());

    /** Returns CPU time in nanoseconds per operator. */
    private static Map<String, Long> cpu() {
        var threads = ManagementFactory.getThreadMXBean();
        Map<String, Long> out = new TreeMap<>();
        for (ThreadInfo t : threads.getThreadInfo(threads.getAllThreadIds())) {
            if (t != null && t.getThreadName().matches("(Source: events|dedup|totals|uncounted).* \\(\\d/\\d\\)#\\d+")) {
                out.merge(t.getThreadName().replaceAll(" \\(.*", ""), threads.getThreadCpuTime(t.getThreadId()), Long::sum);
            }
        }
        return out;
    }

    @Test
    void throughput() throws Exception {
        int events = Integer.getInteger("events", 1_000_000);
        for (boolean one : new boolean[] {false, true}) {
            try (Services on = new Services(2)) {
                Random random = new Random(1);
                for (int i = 0; i < events; i++) {
                    String merchant = one ? "m0" : "m" + random.nextInt(10_000);
                    on.send("payment.succeeded", "pay_" + i, merchant, 1, Services.NOON.plusMillis(i / 100));
                }
                on.flush();
                JobClient job = TotalsJobTest.start(on, 2, 10_000, null, TotalsJobTest.reader());
                Load load = new Load(on, random);
                load.awaitCounted(events / 5); // warm
                long counted = load.counted();
                long start = System.nanoTime();
                Map<String, Long> before = cpu();
                load.awaitCounted(events * 4L / 5);
                counted = load.counted() - counted;
                double seconds = (System.nanoTime() - start) / 1e9;
                Map<String, Long> after = cpu();
                System.out.printf("%s: %.0f events/s in wall time%n", one ? "one merchant" : "10,000 merchants", counted / seconds);
                long all = 0;
                for (String step : after.keySet()) {
                    long used = (after.get(step) - before.get(step)) / counted;
                    all += used;
                    System.out.printf("  %-16s %5d ns of CPU per event%n", step, used);
                }
                System.out.printf("  extrapolated to two idle cores: %.0f events/s%n", 2e9 / all);
                job.cancel().get();
            }
        }
    }

    @Test
    void publishLatency() throws Exception {
        for (String publish : new String[] {"immediate", "on-checkpoint"}) {
            try (Services on = new Services(2)) {
                JobClient job = TotalsJobTest.start(on, 1, 10_000, null, TotalsJobTest.reader(), "--publish", publish);
                Load load = new Load(on, new Random());
                on.send("payment.succeeded", "warm", "m", 1, Instant.now()).get();
                load.awaitCounted(1);
                List<Long> sent = new ArrayList<>();
                List<Long> took = new ArrayList<>();
                long end = System.nanoTime() + 60_000_000_000L;
                while (took.size() < sent.size() || System.nanoTime() < end) {
                    if (System.nanoTime() < end) {
                        on.send("payment.succeeded", "pay_" + sent.size(), "m", 1, Instant.now()).get();
                        sent.add(System.nanoTime());
                    }
                    Thread.sleep(50);
                    while (took.size() < load.counted() - 1) {
                        took.add((System.nanoTime() - sent.get(took.size())) / 1_000_000);
                    }
                }
                long[] ms = took.stream().mapToLong(Long::longValue).sorted().toArray();
                System.out.printf("%s, 10 s checkpoints: publish latency p50 %d ms, p99 %d ms%n",
                        publish, ms[ms.length / 2], ms[ms.length * 99 / 100]);
                job.cancel().get();
            }
        }
    }
}
