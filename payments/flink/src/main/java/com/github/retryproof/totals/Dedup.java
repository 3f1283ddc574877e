package com.github.retryproof.totals;

import java.time.Duration;
import java.util.List;
import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.state.ListState;
import org.apache.flink.api.common.state.ListStateDescriptor;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.functions.KeyedProcessFunction;
import org.apache.flink.util.Collector;
import org.apache.flink.util.OutputTag;

/**
 * Drops duplicate events. An ID is kept until the watermark reaches its event time plus the horizon.
 * Later arrivals are dead-lettered for an operator to recount. Expiry and lateness use the same
 * boundary, so every duplicate is either recognized or rejected as late.
 */
final class Dedup extends KeyedProcessFunction<String, Event, Event> implements CheckpointedFunction {
    /** Events that were not counted, with the reason in {@link Event#problem}. */
    static final OutputTag<Event> UNCOUNTED = new OutputTag<>("uncounted", TotalsJob.EVENT);

    private final long horizon;
    private transient ValueState<Integer> seen;
    private transient ListState<Long> savedFloor;
    /** The highest watermark seen. It is checkpointed here because Flink does not restore watermarks. */
    private transient long floor;

    Dedup(Duration horizon) {
        this.horizon = horizon.toMillis();
    }

    @Override
    public void initializeState(FunctionInitializationContext context) throws Exception {
        // Use union state because IDs move between subtasks on rescaling.
        savedFloor = context.getOperatorStateStore().getUnionListState(new ListStateDescriptor<>("floor", Types.LONG));
        floor = Long.MIN_VALUE;
        for (long one : savedFloor.get()) {
            floor = Math.max(floor, one);
        }
    }

    @Override
    public void open(OpenContext context) {
        seen = getRuntimeContext().getState(new ValueStateDescriptor<>("seen", Types.INT));
    }

    @Override
    public void snapshotState(FunctionSnapshotContext context) throws Exception {
        savedFloor.update(List.of(floor));
    }

    @Override
    public void processElement(Event event, Context context, Collector<Event> out) throws Exception {
        floor = Math.max(floor, context.timerService().currentWatermark());
        if (!event.problem().isEmpty()) {
            context.output(UNCOUNTED, event);
            return;
        }
        if (event.at() + horizon <= floor) {
            context.output(UNCOUNTED, event.withProblem("late"));
            return;
        }

        Integer before = seen.value();
        if (before == null) {
            seen.update(event.fingerprint());
            context.timerService().registerEventTimeTimer(event.at() + horizon);
            out.collect(event);
        } else if (before != event.fingerprint()) {
            context.output(UNCOUNTED, event.withProblem("conflict"));
        }
    }

    @Override
    public void onTimer(long timestamp, OnTimerContext context, Collector<Event> out) {
        floor = Math.max(floor, context.timerService().currentWatermark());
        seen.clear();
    }
}
