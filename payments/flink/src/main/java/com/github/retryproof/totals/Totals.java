package com.github.retryproof.totals;

import java.sql.SQLException;
import java.time.Clock;
import java.time.Duration;
import java.time.LocalDate;
import java.time.ZoneOffset;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.apache.flink.api.common.TaskInfo;
import org.apache.flink.api.common.state.ListState;
import org.apache.flink.api.common.state.ListStateDescriptor;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.runtime.execution.SuppressRestartsException;
import org.apache.flink.runtime.state.KeyGroupRangeAssignment;
import org.apache.flink.runtime.state.StateInitializationContext;
import org.apache.flink.runtime.state.StateSnapshotContext;
import org.apache.flink.runtime.state.VoidNamespace;
import org.apache.flink.runtime.state.VoidNamespaceSerializer;
import org.apache.flink.streaming.api.operators.AbstractStreamOperator;
import org.apache.flink.streaming.api.operators.InternalTimer;
import org.apache.flink.streaming.api.operators.InternalTimerService;
import org.apache.flink.streaming.api.operators.OneInputStreamOperator;
import org.apache.flink.streaming.api.operators.Triggerable;
import org.apache.flink.streaming.runtime.streamrecord.StreamRecord;

/**
 * Aggregates events and writes the totals. One operator does both because, after a restore, it must
 * repair the table from its state before writing anything new.
 *
 * <p>{@link Publish#IMMEDIATE} writes a total within {@link #FLUSH_INTERVAL}, but after a crash the value can
 * revert until replay catches up. {@link Publish#ON_CHECKPOINT} writes only completed checkpoints,
 * so automatic recovery never reverts a value, but totals lag by up to one checkpoint interval.
 */
final class Totals extends AbstractStreamOperator<Void>
        implements OneInputStreamOperator<Event, Void>, Triggerable<Account, VoidNamespace> {
    /** When results are written. */
    enum Publish {
        IMMEDIATE,
        ON_CHECKPOINT
    }

    /** A result to write when its checkpoint completes. */
    public record Pending(Account account, Total total) {}

    /**
     * The writer's progress at a checkpoint.
     *
     * @param tag the tag of the checkpoint's barrier
     * @param published the tag up to which all results have been written
     */
    public record Mark(long tag, long published) {}

    /** How long changes are buffered, so that one write covers many events for a busy account. */
    static final Duration FLUSH_INTERVAL = Duration.ofMillis(200);

    private static final int MAX_BUFFERED = 10_000;

    private final Database database;
    private final String job;
    private final Publish publish;
    private final Duration horizon;
    private final boolean fromStart;

    private transient Results results;
    private transient ValueState<Total> total;
    private transient ListState<Mark> savedMark;
    private transient ListState<Pending> savedPending;
    private transient InternalTimerService<VoidNamespace> timers;
    /** Unwritten changes, grouped by the tag that was current when they were made. */
    private transient TreeMap<Long, Map<Account, Total>> changes;
    private transient long published;
    private transient boolean flushScheduled;

    Totals(Settings settings) {
        database = settings.store();
        job = settings.job();
        publish = settings.publish();
        horizon = settings.horizon();
        fromStart = settings.fromStart();
    }

    @Override
    public void initializeState(StateInitializationContext context) throws Exception {
        super.initializeState(context);
        // Use union state because accounts move between subtasks on rescaling.
        savedMark = context.getOperatorStateStore()
                .getUnionListState(new ListStateDescriptor<>("mark", TypeInformation.of(Mark.class)));
        savedPending = context.getOperatorStateStore()
                .getUnionListState(new ListStateDescriptor<>("pending", TypeInformation.of(Pending.class)));
    }

    /** Fences off earlier runs and repairs the table before the first event. */
    @Override
    public void open() throws Exception {
        super.open();
        total = getPartitionedState(new ValueStateDescriptor<>("total", TypeInformation.of(Total.class)));
        timers = getInternalTimerService("days", VoidNamespaceSerializer.INSTANCE, this);
        changes = new TreeMap<>();
        long restored = 0;
        for (Mark mark : savedMark.get()) {
            restored = Math.max(restored, mark.tag());
            published = Math.max(published, mark.published());
        }

        results = new Results(database.connect(), job, Clock.systemUTC());
        if (restored == 0 && !fromStart) {
            requireNoResults();
        }
        results.start(run(), getRuntimeContext().getTaskInfo().getAttemptNumber(), restored);
        for (Pending p : savedPending.get()) {
            if (owns(p.account())) {
                changed(p.account(), p.total());
            }
        }
        write(); // safe to publish: only completed checkpoints can be restored

        results.repair(restored, this::owns, this::savedTotal);
        if (!results.follows(restored, published)) {
            writeAll(); // the table is empty, restored from a backup, or repaired by another run
        }
    }

    /** Fails if starting without a checkpoint would delete results whose events may have expired. */
    private void requireNoResults() throws SQLException {
        String before = results.previousRun();
        if (!before.isEmpty() && !before.startsWith(jobId())) {
            String message = "job " + job + " has existing results but was started without a checkpoint:"
                    + " restore the latest checkpoint, choose another --job,"
                    + " or pass --from-start to delete the results and reprocess the topic";
            throw new SuppressRestartsException(new IllegalStateException(message));
        }
    }

    private String jobId() {
        return getRuntimeContext().getJobInfo().getJobId().toString();
    }

    /**
     * Returns an ID that is unique to this execution and shared by its subtasks. The job ID is not
     * enough, because attempt numbers restart at 0 after a job manager failover.
     */
    private String run() {
        String execution = getContainingTask().getEnvironment().getExecutionId().toString();
        return jobId() + "/" + execution.substring(0, execution.indexOf('_'));
    }

    private boolean owns(Account account) {
        TaskInfo me = getRuntimeContext().getTaskInfo();
        return me.getIndexOfThisSubtask() == KeyGroupRangeAssignment.assignKeyToParallelOperator(
                account, me.getMaxNumberOfParallelSubtasks(), me.getNumberOfParallelSubtasks());
    }

    private Total savedTotal(Account account) throws Exception {
        setCurrentKey(account);
        return total.value();
    }

    private void writeAll() throws Exception {
        this.<Account>getKeyedStateBackend().applyToAllKeys(VoidNamespace.INSTANCE, VoidNamespaceSerializer.INSTANCE,
                new ValueStateDescriptor<>("total", TypeInformation.of(Total.class)),
                (account, state) -> changed(account, state.value()));
        write();
    }

    @Override
    public void processElement(StreamRecord<Event> element) throws Exception {
        Event event = element.getValue();
        Total before = total.value();
        if (before == null) {
            before = new Total(0, 0);
            timers.registerEventTimeTimer(VoidNamespace.INSTANCE, closes(event.account().day()));
        }

        Total after = before.plus(event.amount());
        total.update(after);
        changed(event.account(), after);
        if (publish == Publish.IMMEDIATE && !flushScheduled) {
            flushScheduled = true;
            var clock = getProcessingTimeService();
            clock.registerTimer(clock.getCurrentProcessingTime() + FLUSH_INTERVAL.toMillis(), now -> write());
        }
    }

    private void changed(Account account, Total after) throws SQLException {
        Map<Account, Total> current = changes.computeIfAbsent(results.tag(), tag -> new HashMap<>());
        current.put(account, after);
        if (publish == Publish.IMMEDIATE && current.size() >= MAX_BUFFERED) {
            write();
        }
    }

    /** Returns the event time after which all events for the day are late, in every time zone. */
    private long closes(String day) {
        return LocalDate.parse(day).plusDays(2).atStartOfDay(ZoneOffset.UTC).toInstant().toEpochMilli() + horizon.toMillis();
    }

    /** Clears the state of a closed day. Its total stays in the table. */
    @Override
    public void onEventTime(InternalTimer<Account, VoidNamespace> timer) {
        total.clear();
    }

    @Override
    public void onProcessingTime(InternalTimer<Account, VoidNamespace> timer) {}

    private void write() throws SQLException {
        writeBefore(Long.MAX_VALUE);
        flushScheduled = false;
    }

    private void writeBefore(long tag) throws SQLException {
        Map<Long, Map<Account, Total>> due = changes.headMap(tag);
        for (var epoch : due.entrySet()) {
            results.write(epoch.getValue(), epoch.getKey());
        }
        due.clear();
    }

    @Override
    public void snapshotState(StateSnapshotContext context) throws Exception {
        super.snapshotState(context);
        long tag = results.tagAfter(context.getCheckpointId());
        if (publish == Publish.IMMEDIATE) {
            publishBefore(tag);
        }
        results.passBarrier(context.getCheckpointId());
        savedMark.update(List.of(new Mark(tag, published)));

        Map<Account, Total> pending = new HashMap<>();
        changes.values().forEach(pending::putAll); // newer tags overwrite older ones
        savedPending.clear();
        for (var change : pending.entrySet()) {
            savedPending.add(new Pending(change.getKey(), change.getValue()));
        }
    }

    @Override
    public void notifyCheckpointComplete(long checkpoint) throws Exception {
        super.notifyCheckpointComplete(checkpoint);
        if (publish == Publish.ON_CHECKPOINT) {
            publishBefore(results.tagAfter(checkpoint));
        }
    }

    /** Writes everything that changed before a barrier. */
    private void publishBefore(long barrier) throws SQLException {
        writeBefore(barrier);
        results.complete(barrier);
        published = barrier;
    }

    @Override
    public void finish() throws Exception {
        super.finish();
        if (publish == Publish.IMMEDIATE) {
            write();
        }
    }

    @Override
    public void close() throws Exception {
        if (results != null) {
            results.close();
        }
        super.close();
    }
}
