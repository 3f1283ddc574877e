package com.github.retryproof.totals;

import java.net.URI;
import java.time.Clock;
import java.time.Duration;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.streaming.api.datastream.SingleOutputStreamOperator;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** Reads payment events from Kafka and writes daily merchant totals to PostgreSQL. */
public final class TotalsJob {
    static final TypeInformation<Event> EVENT = TypeInformation.of(Event.class);

    private TotalsJob() {}

    public static void main(String[] args) throws Exception {
        Settings settings = Settings.parse(args);
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        if (!env.getCheckpointConfig().isCheckpointingEnabled()) {
            env.enableCheckpointing(10_000);
        }
        build(env, settings, new EventReader(settings.zones()));
        env.execute("retryproof " + settings.job());
    }

    /** Builds the job graph. Keep operator UIDs stable: they map checkpointed state across versions. */
    static void build(StreamExecutionEnvironment env, Settings settings, EventReader reader) {
        URI queue = URI.create(settings.queue());
        KafkaSource<Event> source = KafkaSource.<Event>builder()
                .setBootstrapServers(queue.getRawAuthority())
                .setTopics(queue.getPath().substring(1))
                .setGroupId("retryproof-" + settings.job())
                .setStartingOffsets(OffsetsInitializer.earliest())
                .setProperties(settings.kafka())
                .setDeserializer(reader)
                .build();
        WatermarkStrategy<Event> time = WatermarkStrategy.<Event>forGenerator(context -> new EventTime(Clock.systemUTC()))
                .withTimestampAssigner((event, sent) -> event.at())
                .withIdleness(Duration.ofMinutes(1)); // an idle partition must not stall the watermark

        SingleOutputStreamOperator<Event> once = env.fromSource(source, time, "events", EVENT)
                .uid("events")
                .keyBy(Event::id)
                .process(new Dedup(settings.horizon()), EVENT)
                .uid("dedup")
                .name("dedup");
        once.getSideOutput(Dedup.UNCOUNTED)
                .sinkTo(new DeadLetterSink(settings.store(), settings.job()))
                .uid("uncounted")
                .name("uncounted");
        once.keyBy(Event::account, TypeInformation.of(Account.class))
                .transform("totals", Types.VOID, new Totals(settings))
                .uid("totals");
    }
}
