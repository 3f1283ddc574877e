package com.github.retryproof.totals;

import java.time.Instant;
import java.util.HashMap;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import java.util.concurrent.locks.LockSupport;

/** Sends payments, refunds and duplicates, and tracks the expected totals. */
final class Load implements Runnable {
    private static final int MERCHANTS = 500;

    private final Services on;
    private final Random random;
    private final Map<String, Total> totals = new HashMap<>();
    private volatile long sent;
    private volatile boolean stopped;

    Load(Services on, Random random) {
        this.on = on;
        this.random = new Random(random.nextLong());
    }

    @Override
    public void run() {
        Instant at = Services.NOON;
        while (!stopped) {
            for (int i = 0; i < 20; i++) {
                String id = "pay_" + sent;
                boolean refund = random.nextInt(10) == 0;
                String merchant = "m" + random.nextInt(random.nextInt(MERCHANTS) + 1); // skewed distribution
                long amount = random.nextInt(10_000) + 1;
                totals.merge(merchant, new Total(refund ? -amount : amount, 1), (a, b) -> a.plus(b.total()));
                for (int copies = random.nextInt(5) == 0 ? 2 : 1; copies > 0; copies--) {
                    on.send(refund ? "refund.succeeded" : "payment.succeeded", id, merchant, amount, at);
                }
                sent++;
            }
            at = at.plusMillis(50);
            LockSupport.parkNanos(50_000_000);
        }
    }

    void stop() {
        stopped = true;
    }

    long sent() {
        return sent;
    }

    /** Returns the number of events included in the results table. */
    long counted() throws Exception {
        try (var s = on.db.prepareStatement("SELECT coalesce(sum(count), 0) FROM retryproof.stream_totals WHERE job = ?")) {
            s.setString(1, on.job);
            var row = s.executeQuery();
            row.next();
            return row.getLong(1);
        }
    }

    void awaitCounted(long want) throws Exception {
        long end = System.nanoTime() + 600_000_000_000L;
        while (counted() < want) {
            if (System.nanoTime() > end) {
                throw new AssertionError("after 10 min " + counted() + " events are counted, want " + want);
            }
            LockSupport.parkNanos(100_000_000);
        }
    }

    /** Returns the expected results once all events are processed. */
    Map<String, String> totals() {
        Map<String, String> out = new TreeMap<>();
        totals.forEach((merchant, t) -> out.put(merchant, t.total() + "/" + t.count()));
        return out;
    }
}
