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
 * Adds events up and writes the results. The state and its writer are one operator, since after a
 * restore the table is put right from the state before anything new is written.
 *
 * <p>{@link Publish#AT_ONCE} shows a total within {@link #PAUSE}; after a crash it may go back for
 * as long as the replay takes. {@link Publish#ON_CHECKPOINT} shows what a completed checkpoint
 * holds, and so never takes anything back by itself, but is as old as the last checkpoint.
 */
final class Totals extends AbstractStreamOperator<Void>
        implements OneInputStreamOperator<Event, Void>, Triggerable<Account, VoidNamespace> {
    /** When results are written. */
    enum Publish {
        AT_ONCE,
        ON_CHECKPOINT
    }

    /** A result that waits for a checkpoint to complete. */
    public record Pending(Account account, Total total) {}

    /**
     * What a checkpoint knows of the table.
     *
     * @param tag that of its barrier
     * @param published the table has all results up to this one
     */
    public record Mark(long tag, long published) {}

    /** How long changes are gathered, so that a busy account is written once for many events. */
    static final Duration PAUSE = Duration.ofMillis(200);

    private static final int MOST_CHANGES = 10_000;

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
    /** What changed and was not written, by the tag under which it changed. */
    private transient TreeMap<Long, Map<Account, Total>> changes;
    private transient long published;
    private transient boolean waiting;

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
        // Unions: accounts move between subtasks when the parallelism changes.
        savedMark = context.getOperatorStateStore()
                .getUnionListState(new ListStateDescriptor<>("mark", TypeInformation.of(Mark.class)));
        savedPending = context.getOperatorStateStore()
                .getUnionListState(new ListStateDescriptor<>("pending", TypeInformation.of(Pending.class)));
    }

    /** Takes over, and puts the table right, before the first event. */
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
            refuseToForget();
        }
        results.start(run(), getRuntimeContext().getTaskInfo().getAttemptNumber(), restored);
        for (Pending p : savedPending.get()) {
            if (mine(p.account())) {
                changed(p.account(), p.total());
            }
        }
        write(); // a checkpoint that can be restored is complete
        results.putRight(restored, this::mine, this::held);
        if (!results.follows(restored, published)) {
            writeAll(); // an empty table, one from a backup, or one that another job has put right for itself
        }
    }

    /** A start without a checkpoint removes all results, and the topic does not keep what they came from. */
    private void refuseToForget() throws SQLException {
        String before = results.runBefore();
        if (!before.isEmpty() && !before.startsWith(jobId())) {
            throw new SuppressRestartsException(new IllegalStateException("results of job " + job + " are there, and this start has"
                    + " no checkpoint: start from the last one, choose another --job, or count again what the topic has with --from-start"));
        }
    }

    private String jobId() {
        return getRuntimeContext().getJobInfo().getJobId().toString();
    }

    /**
     * One execution of the job: its subtasks share it, and no other has it. The job's id alone would
     * not do, because attempts count from 0 again when a job manager has failed over.
     */
    private String run() {
        String execution = getContainingTask().getEnvironment().getExecutionId().toString();
        return jobId() + "/" + execution.substring(0, execution.indexOf('_'));
    }

    private boolean mine(Account account) {
        TaskInfo me = getRuntimeContext().getTaskInfo();
        return me.getIndexOfThisSubtask() == KeyGroupRangeAssignment.assignKeyToParallelOperator(
                account, me.getMaxNumberOfParallelSubtasks(), me.getNumberOfParallelSubtasks());
    }

    private Total held(Account account) throws Exception {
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
        if (publish == Publish.AT_ONCE && !waiting) {
            waiting = true;
            var clock = getProcessingTimeService();
            clock.registerTimer(clock.getCurrentProcessingTime() + PAUSE.toMillis(), now -> write());
        }
    }

    private void changed(Account account, Total after) throws SQLException {
        Map<Account, Total> current = changes.computeIfAbsent(results.tag(), tag -> new HashMap<>());
        current.put(account, after);
        if (publish == Publish.AT_ONCE && current.size() >= MOST_CHANGES) {
            write();
        }
    }

    /** When no event of a day can be accepted any more, wherever on earth its merchant is. */
    private long closes(String day) {
        return LocalDate.parse(day).plusDays(2).atStartOfDay(ZoneOffset.UTC).toInstant().toEpochMilli() + horizon.toMillis();
    }

    /** Forgets a day that is over. Its result stays in the table. */
    @Override
    public void onEventTime(InternalTimer<Account, VoidNamespace> timer) {
        total.clear();
    }

    @Override
    public void onProcessingTime(InternalTimer<Account, VoidNamespace> timer) {}

    private void write() throws SQLException {
        writeBefore(Long.MAX_VALUE);
        waiting = false;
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
        if (publish == Publish.AT_ONCE) {
            publishBefore(tag);
        }
        results.passBarrier(context.getCheckpointId());
        savedMark.update(List.of(new Mark(tag, published)));
        Map<Account, Total> pending = new HashMap<>();
        changes.values().forEach(pending::putAll); // the latest is last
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
        if (publish == Publish.AT_ONCE) {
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
