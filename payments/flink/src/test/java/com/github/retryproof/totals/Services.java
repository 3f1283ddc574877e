package com.github.retryproof.totals;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Gives each test a separate topic and job name on the shared Kafka and PostgreSQL servers. */
final class Services implements AutoCloseable {
    static final Instant NOON = Instant.parse("2026-12-22T12:00:00Z");

    final String job = "test-" + UUID.randomUUID();
    final Database database = new Database(service("RETRYPROOF_TEST_POSTGRES"));
    final Connection db;
    private final String kafka = URI.create(service("RETRYPROOF_TEST_KAFKA")).getAuthority();
    private final KafkaProducer<byte[], byte[]> producer;

    Services(int partitions) throws Exception {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", kafka);
        if (partitions > 0) {
            try (Admin admin = Admin.create(settings)) {
                admin.createTopics(List.of(new NewTopic(job, partitions, (short) 1))).all().get();
            }
        }
        producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        db = database.connect();
    }

    static String service(String variable) {
        String url = System.getenv(variable);
        assumeTrue(url != null, variable + " is not set: run scripts/services.sh run -- CMD");
        return url;
    }

    /** Returns this test's job flags followed by {@code more}. */
    String[] flags(String... more) {
        Stream<String> flags = Stream.of("--queue", "kafka://" + kafka + "/" + job, "--store", database.url(), "--job", job);
        return Stream.concat(flags, Stream.of(more)).toArray(String[]::new);
    }

    Settings settings(String... more) throws Exception {
        return Settings.parse(flags(more));
    }

    /** Deletes the job's results and ownership records. */
    void deleteResults() throws SQLException {
        for (String table : List.of("stream_jobs", "stream_runs", "stream_totals")) {
            try (var s = db.prepareStatement("DELETE FROM retryproof." + table + " WHERE job = ?")) {
                s.setString(1, job);
                s.executeUpdate();
            }
        }
    }

    /** Sends an event in the outbox's format, with a derived ID. */
    Future<?> send(String type, String id, String merchant, long amount, Instant at) {
        String body = "{\"payment_id\":\"%s\",\"caller\":\"u1\",\"order_id\":\"42\",\"merchant_id\":\"%s\",\"amount\":%d,\"currency\":\"USD\",\"at\":\"%s\"}"
                .formatted(id, merchant, amount, at);
        return send(type, id + ":SUCCEEDED", merchant, body);
    }

    Future<?> send(String type, String id, String merchant, String body) {
        var record = new ProducerRecord<>(job, merchant.getBytes(StandardCharsets.UTF_8), body.getBytes(StandardCharsets.UTF_8));
        record.headers().add("ce_id", id.getBytes(StandardCharsets.UTF_8));
        record.headers().add("ce_type", type.getBytes(StandardCharsets.UTF_8));
        return producer.send(record);
    }

    void flush() {
        producer.flush();
    }

    /** Returns total/count by merchant, such as m1=15000/2. */
    Map<String, String> totals(String job) throws Exception {
        Map<String, String> out = new TreeMap<>();
        try (var s = db.prepareStatement("SELECT merchant, total, count FROM retryproof.stream_totals WHERE job = ?")) {
            s.setString(1, job);
            var row = s.executeQuery();
            while (row.next()) {
                out.put(row.getString(1), row.getLong(2) + "/" + row.getLong(3));
            }
        }
        return out;
    }

    /** Waits for the expected totals, failing with the actual ones on timeout. */
    void await(String job, Map<String, String> want) throws Exception {
        await(want, () -> totals(job));
    }

    /** Waits for dead letters with exactly these reasons. */
    void awaitDeadLetters(String... reasons) throws Exception {
        await(new TreeSet<>(List.of(reasons)), () -> {
            Set<String> out = new TreeSet<>();
            try (var s = db.prepareStatement("SELECT convert_from(reason, 'UTF8') FROM retryproof.stream_dead_letters WHERE job = ?")) {
                s.setString(1, job + DeadLetterSink.SUFFIX);
                var row = s.executeQuery();
                while (row.next()) {
                    out.add(row.getString(1));
                }
            }
            return out;
        });
    }

    private static <T> void await(T want, Callable<T> poll) throws Exception {
        T got = poll.call();
        for (long end = System.nanoTime() + 180_000_000_000L; !got.equals(want) && System.nanoTime() < end; got = poll.call()) {
            LockSupport.parkNanos(50_000_000);
        }
        assertEquals(want, got);
    }

    @Override
    public void close() throws SQLException {
        producer.close();
        db.close();
    }
}
