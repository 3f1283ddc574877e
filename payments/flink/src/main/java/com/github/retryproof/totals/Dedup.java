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
 * Lets each event id through once. An id is remembered until the watermark has passed its event
 * time by the horizon; from then on a copy is late, and a person's recount decides. Both use one
 * boundary, so a copy that is accepted always finds its original.
 */
final class Dedup extends KeyedProcessFunction<String, Event, Event> implements CheckpointedFunction {
    /** Events that were not counted, with the reason in {@link Event#problem}. */
    static final OutputTag<Event> UNCOUNTED = new OutputTag<>("uncounted", TotalsJob.EVENT);

    private final long horizon;
    private transient ValueState<Integer> seen;
    private transient ListState<Long> savedFloor;
    /** Flink saves no watermarks: after a restore this one holds until the sources have spoken. */
    private transient long floor;

    Dedup(Duration horizon) {
        this.horizon = horizon.toMillis();
    }

    @Override
    public void initializeState(FunctionInitializationContext context) throws Exception {
        // A union, since ids move between subtasks when the parallelism changes.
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
            context.output(UNCOUNTED, event.because("late"));
            return;
        }
        Integer before = seen.value();
        if (before == null) {
            seen.update(event.meaning());
            context.timerService().registerEventTimeTimer(event.at() + horizon);
            out.collect(event);
        } else if (before != event.meaning()) {
            context.output(UNCOUNTED, event.because("conflict"));
        }
    }

    @Override
    public void onTimer(long timestamp, OnTimerContext context, Collector<Event> out) {
        floor = Math.max(floor, context.timerService().currentWatermark());
        seen.clear();
    }
}
