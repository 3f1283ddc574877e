package com.github.retryproof.totals;

import java.sql.Array;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Clock;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Predicate;

/**
 * The table of results as one writer sees it. Every write carries the tag of the last barrier
 * that the writer has passed, and lands only while the writer's generation is the job's.
 *
 * <p>A write may be repeated, since values are absolute. After an {@link SQLException} nobody knows
 * whether the last call was written: start again from a checkpoint.
 */
final class Results implements AutoCloseable {
    /** A tag is the generation, then this many bits for the checkpoint's id. */
    private static final int CHECKPOINT_BITS = 40;

    private static final long CHECKPOINTS = (1L << CHECKPOINT_BITS) - 1;

    private static final int BATCH = 1000;

    private final Connection db;
    private final String job;
    private final Clock clock;
    private long generation;
    private long tag;
    private long barrier;

    Results(Connection db, String job, Clock clock) throws SQLException {
        db.setAutoCommit(false);
        this.db = db;
        this.job = job;
        this.clock = clock;
    }

    /** The tag that writes carry now. */
    long tag() {
        return tag;
    }

    /** The tag that writes carry after the barrier of a checkpoint. */
    long tagAfter(long checkpoint) {
        return generation << CHECKPOINT_BITS | checkpoint & CHECKPOINTS;
    }

    /**
     * Whether the table had all results up to a tag at the start, and went on from no other checkpoint than the
     * restored one. Otherwise it may lack some of them.
     */
    boolean follows(long restored, long published) {
        return barrier >= published && barrier >> CHECKPOINT_BITS <= restored >> CHECKPOINT_BITS;
    }

    /**
     * Makes this writer's run the job's only one, for good. Writers of one run and attempt share a
     * generation.
     *
     * @param restored the tag of the restored checkpoint, or 0 without one
     * @throws Replaced if another run, or a later attempt, has taken over
     */
    void start(String run, int attempt, long restored) throws SQLException {
        long now = micros();
        update("INSERT INTO retryproof.stream_jobs (job, row_version) VALUES (?, ?) ON CONFLICT DO NOTHING", job, now);
        String current;
        try (PreparedStatement s = prepare(
                        "SELECT generation, run, barrier FROM retryproof.stream_jobs WHERE job = ? FOR UPDATE", job);
                ResultSet row = s.executeQuery()) {
            row.next();
            generation = row.getLong(1);
            current = row.getString(2);
            barrier = row.getLong(3);
        }
        int known = attemptOf(run);
        if (known >= 0 && !run.equals(current) || attempt < known) {
            db.rollback();
            throw new Replaced(job);
        }
        // In a new table, or one from a backup, the checkpoint can be of a later generation.
        long checkpoint = restored >> CHECKPOINT_BITS;
        if (attempt > known || checkpoint >= generation) {
            generation = Math.max(generation, checkpoint) + 1;
            update("INSERT INTO retryproof.stream_runs AS r (job, run, attempt, row_version) VALUES (?, ?, ?, ?)"
                    + " ON CONFLICT (job, run) DO UPDATE SET attempt = excluded.attempt,"
                    + " row_version = greatest(r.row_version + 1, excluded.row_version)", job, run, attempt, now);
            update("UPDATE retryproof.stream_jobs SET generation = ?, run = ?, row_version = greatest(row_version + 1, ?)"
                    + " WHERE job = ?", generation, run, now, job);
        }
        db.commit();
        tag = tagAfter(restored);
    }

    /** The run that writes the results, or "" while none of its checkpoints is known. */
    String runBefore() throws SQLException {
        try (PreparedStatement s = prepare(
                        "SELECT run FROM retryproof.stream_jobs WHERE job = ? AND barrier > 0", job);
                ResultSet row = s.executeQuery()) {
            return row.next() ? row.getString(1) : "";
        }
    }

    /** The last attempt of a run, or -1 when it is new. */
    private int attemptOf(String run) throws SQLException {
        try (PreparedStatement s = prepare(
                        "SELECT attempt FROM retryproof.stream_runs WHERE job = ? AND run = ?", job, run);
                ResultSet row = s.executeQuery()) {
            return row.next() ? row.getInt(1) : -1;
        }
    }

    /** Writes results under the tag that was current when they changed. */
    void write(Map<Account, Total> totals, long tag) throws SQLException {
        if (totals.isEmpty()) {
            return;
        }
        fence("SHARE");
        upsert(totals, tag);
        db.commit();
    }

    /** Notes that all results up to a tag are in the table. */
    void complete(long tag) throws SQLException {
        fence("UPDATE");
        update("UPDATE retryproof.stream_jobs SET barrier = greatest(barrier, ?), row_version = greatest(row_version + 1, ?)"
                + " WHERE job = ?", tag, micros(), job);
        db.commit();
    }

    /** Writes carry the tag of this checkpoint from now on. */
    void passBarrier(long checkpoint) {
        tag = tagAfter(checkpoint);
    }

    /** What the restored state holds for an account, or null. */
    interface State {
        Total of(Account account) throws Exception;
    }

    /**
     * Puts right what was written after the restored checkpoint: an account that the state holds
     * gets its value, another one is deleted.
     *
     * @param mine tells the accounts of this writer from those of its siblings
     */
    void putRight(long restored, Predicate<Account> mine, State state) throws Exception {
        List<Account> page = new ArrayList<>();
        for (long from = restored; (from = nextPage(from, page)) >= 0; ) {
            Map<Account, Total> held = new HashMap<>();
            List<Account> gone = new ArrayList<>();
            for (Account account : page) {
                Total total = mine.test(account) ? state.of(account) : null;
                if (total != null) {
                    held.put(account, total);
                } else if (mine.test(account)) {
                    gone.add(account);
                }
            }
            fence("SHARE");
            upsert(held, tag);
            delete(gone);
            db.commit();
        }
    }

    /**
     * Replaces a page of accounts by the next one, in the order of their tags, and gives the last tag in
     * it, or -1 when there are no more. Whoever waits for this job's row waits for one page at most.
     */
    private long nextPage(long from, List<Account> page) throws SQLException {
        Account last = page.isEmpty() ? new Account("", "", "") : page.get(page.size() - 1);
        page.clear();
        long tag = -1;
        try (PreparedStatement s = prepare("SELECT merchant, day, currency, tag FROM retryproof.stream_totals"
                        + " WHERE job = ? AND tag < ? AND (tag, merchant, day, currency) > (?, ?, ?, ?)"
                        + " ORDER BY tag, merchant, day, currency LIMIT " + BATCH,
                        job, generation << CHECKPOINT_BITS, from, last.merchant(), last.day(), last.currency());
                ResultSet row = s.executeQuery()) {
            while (row.next()) {
                page.add(new Account(row.getString(1), row.getString(2), row.getString(3)));
                tag = row.getLong(4);
            }
        }
        db.commit();
        return tag;
    }

    private void fence(String lock) throws SQLException {
        try (PreparedStatement s = prepare("SELECT 1 FROM retryproof.stream_jobs WHERE job = ? AND generation = ? FOR " + lock,
                        job, generation);
                ResultSet row = s.executeQuery()) {
            if (!row.next()) {
                db.rollback();
                throw new Replaced(job);
            }
        }
    }

    private void upsert(Map<Account, Total> totals, long tag) throws SQLException {
        Long[] total = totals.values().stream().map(Total::total).toArray(Long[]::new);
        Long[] count = totals.values().stream().map(Total::count).toArray(Long[]::new);
        Array[] keys = keys(totals.keySet());
        update("INSERT INTO retryproof.stream_totals AS t (job, merchant, day, currency, total, count, tag, row_version)"
                + " SELECT ?, r.*, ?, ? FROM unnest(?, ?, ?, ?, ?) r"
                + " ON CONFLICT (job, merchant, day, currency) DO UPDATE SET total = excluded.total, count = excluded.count,"
                + " tag = excluded.tag, row_version = greatest(t.row_version + 1, excluded.row_version)",
                job, tag, micros(), keys[0], keys[1], keys[2],
                db.createArrayOf("bigint", total), db.createArrayOf("bigint", count));
    }

    private void delete(List<Account> accounts) throws SQLException {
        Array[] keys = keys(accounts);
        update("DELETE FROM retryproof.stream_totals t USING unnest(?, ?, ?) r (merchant, day, currency)"
                + " WHERE t.job = ? AND t.merchant = r.merchant AND t.day = r.day AND t.currency = r.currency",
                keys[0], keys[1], keys[2], job);
    }

    private Array[] keys(Collection<Account> accounts) throws SQLException {
        return new Array[] {
            db.createArrayOf("text", accounts.stream().map(Account::merchant).toArray()),
            db.createArrayOf("text", accounts.stream().map(Account::day).toArray()),
            db.createArrayOf("text", accounts.stream().map(Account::currency).toArray())
        };
    }

    private PreparedStatement prepare(String sql, Object... arguments) throws SQLException {
        PreparedStatement s = db.prepareStatement(sql);
        for (int i = 0; i < arguments.length; i++) {
            s.setObject(i + 1, arguments[i]);
        }
        return s;
    }

    private void update(String sql, Object... arguments) throws SQLException {
        try (PreparedStatement s = prepare(sql, arguments)) {
            s.executeUpdate();
        }
    }

    private long micros() {
        return clock.millis() * 1000;
    }

    @Override
    public void close() throws SQLException {
        db.close();
    }
}
