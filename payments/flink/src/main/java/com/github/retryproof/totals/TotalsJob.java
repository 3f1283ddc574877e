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

/** The job: events from Kafka, each merchant's totals per day to PostgreSQL. */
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

    /** Every operator has a uid: a checkpoint's state is found by it, also by a later version of the job. */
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
                .withIdleness(Duration.ofMinutes(1)); // a partition without events must not hold the others' time
        SingleOutputStreamOperator<Event> once = env.fromSource(source, time, "events", EVENT)
                .uid("events")
                .keyBy(Event::id)
                .process(new Dedup(settings.horizon()), EVENT)
                .uid("dedup")
                .name("dedup");
        once.getSideOutput(Dedup.UNCOUNTED)
                .sinkTo(new Uncounted(settings.store(), settings.job()))
                .uid("uncounted")
                .name("uncounted");
        once.keyBy(Event::account, TypeInformation.of(Account.class))
                .transform("totals", Types.VOID, new Totals(settings))
                .uid("totals");
    }
}
