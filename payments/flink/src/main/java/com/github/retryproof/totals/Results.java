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
 * A fenced writer for the results table. Each write is tagged with the writer's last checkpoint
 * barrier and succeeds only while the writer holds the job's current generation.
 *
 * <p>Writes are idempotent because they store absolute values. After an {@link SQLException} the
 * outcome of the last call is unknown, and the job must restart from a checkpoint.
 */
final class Results implements AutoCloseable {
    /** A tag holds the checkpoint ID in this many low bits, and the generation above them. */
    private static final int CHECKPOINT_BITS = 40;

    private static final long CHECKPOINT_MASK = (1L << CHECKPOINT_BITS) - 1;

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

    /** Returns the tag for current writes. */
    long tag() {
        return tag;
    }

    /** Returns the tag for writes after the given checkpoint's barrier. */
    long tagAfter(long checkpoint) {
        return generation << CHECKPOINT_BITS | checkpoint & CHECKPOINT_MASK;
    }

    /**
     * Reports whether, at startup, the table held all results up to {@code published} and no
     * generation newer than {@code restored} had passed a barrier. If not, results may be missing.
     */
    boolean follows(long restored, long published) {
        return barrier >= published && barrier >> CHECKPOINT_BITS <= restored >> CHECKPOINT_BITS;
    }

    /**
     * Takes ownership of the job and permanently fences off earlier runs. Writers in the same run
     * and attempt share a generation.
     *
     * @param restored the tag of the restored checkpoint, or 0 without one
     * @throws FencedException if another run, or a later attempt, has taken over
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
            throw new FencedException(job);
        }

        // The checkpoint's generation can be ahead if the table is new or restored from a backup.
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

    /** Returns the run that owns the results, or "" if no barrier has been recorded. */
    String previousRun() throws SQLException {
        try (PreparedStatement s = prepare(
                        "SELECT run FROM retryproof.stream_jobs WHERE job = ? AND barrier > 0", job);
                ResultSet row = s.executeQuery()) {
            return row.next() ? row.getString(1) : "";
        }
    }

    /** Returns the latest attempt number of a run, or -1 for a new run. */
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

    /** Records that all results up to the tag have been written. */
    void complete(long tag) throws SQLException {
        fence("UPDATE");
        update("UPDATE retryproof.stream_jobs SET barrier = greatest(barrier, ?), row_version = greatest(row_version + 1, ?)"
                + " WHERE job = ?", tag, micros(), job);
        db.commit();
    }

    /** Uses this checkpoint's tag for subsequent writes. */
    void passBarrier(long checkpoint) {
        tag = tagAfter(checkpoint);
    }

    /** Looks up an account in the restored state, returning null if it is absent. */
    interface State {
        Total of(Account account) throws Exception;
    }

    /**
     * Undoes writes made after the restored checkpoint. Each affected row is reset to its value
     * in the state, or deleted if the state has none.
     *
     * @param owns selects the accounts assigned to this subtask
     */
    void repair(long restored, Predicate<Account> owns, State state) throws Exception {
        List<Account> page = new ArrayList<>();
        for (long from = restored; (from = nextPage(from, page)) >= 0; ) {
            Map<Account, Total> held = new HashMap<>();
            List<Account> gone = new ArrayList<>();
            for (Account account : page) {
                Total total = owns.test(account) ? state.of(account) : null;
                if (total != null) {
                    held.put(account, total);
                } else if (owns.test(account)) {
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
     * Replaces {@code page} with the next page of accounts in tag order. Returns its last tag, or
     * -1 at the end. Paging limits how long the job's row stays locked.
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
                throw new FencedException(job);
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
