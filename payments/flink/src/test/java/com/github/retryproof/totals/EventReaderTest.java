package com.github.retryproof.totals;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.charset.StandardCharsets;
import java.time.Clock;
import java.time.Instant;
import java.time.ZoneId;
import java.time.ZoneOffset;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.flink.api.common.eventtime.Watermark;
import org.apache.flink.api.common.eventtime.WatermarkOutput;
import org.apache.flink.util.Collector;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class EventReaderTest {
    private static final String BODY = """
            {"payment_id":"pay_7","caller":"u1","order_id":"42","merchant_id":"m1","amount":3000,"currency":"USD","at":"2026-12-22T23:30:00.000001Z"}""";

    private static List<Event> read(String type, String body) {
        var zones = new Zones(Map.of("m1", ZoneId.of("Europe/Berlin")), ZoneOffset.UTC);
        var record = new ConsumerRecord<>("t", 0, 0, new byte[0], body == null ? null : body.getBytes(StandardCharsets.UTF_8));
        record.headers().add("ce_id", "ins_1:pay_7:SUCCEEDED".getBytes(StandardCharsets.UTF_8));
        record.headers().add("ce_type", type.getBytes(StandardCharsets.UTF_8));
        List<Event> out = new ArrayList<>();
        new EventReader(zones).deserialize(record, new Collector<>() {
            @Override
            public void collect(Event event) {
                out.add(event);
            }

            @Override
            public void close() {}
        });
        return out;
    }

    @Test
    void parsesSignedAmountInMerchantTimeZone() {
        Account account = new Account("m1", "2026-12-23", "USD");
        long at = Instant.parse("2026-12-22T23:30:00Z").toEpochMilli();
        assertEquals(List.of(new Event("ins_1:pay_7:SUCCEEDED", account, 3000, at, "")), read("payment.succeeded", BODY));
        assertEquals(List.of(new Event("ins_1:pay_7:SUCCEEDED", account, -3000, at, "")), read("refund.succeeded", BODY));
    }

    @Test
    void skipsOtherEventTypes() {
        assertEquals(List.of(), read("payment.declined", BODY));
    }

    @ParameterizedTest
    @ValueSource(strings = {
        "", "null", "[]", "{", "{\"amount\":", "{}",
        "{\"merchant_id\":\"m1\",\"currency\":\"USD\",\"at\":\"2026-12-22T00:00:00Z\"}",
        "{\"merchant_id\":\"m1\",\"amount\":12.5,\"currency\":\"USD\",\"at\":\"2026-12-22T00:00:00Z\"}",
        "{\"merchant_id\":\"m1\",\"amount\":-5,\"currency\":\"USD\",\"at\":\"2026-12-22T00:00:00Z\"}",
        "{\"merchant_id\":\"m1\",\"amount\":99999999999999999999,\"currency\":\"USD\",\"at\":\"2026-12-22T00:00:00Z\"}",
        "{\"merchant_id\":null,\"amount\":5,\"currency\":\"USD\",\"at\":\"2026-12-22T00:00:00Z\"}",
        "{\"merchant_id\":{\"merchant_id\":\"m1\"},\"amount\":5,\"currency\":\"USD\",\"at\":\"2026-12-22T00:00:00Z\"}",
        "{\"merchant_id\":\"m1\",\"amount\":5,\"currency\":\"USD\",\"at\":\"yesterday\"}",
        "{\"merchant_id\":\"m1\",\"amount\":5,\"currency\":\"USD\",\"at\":\"+999999999-01-01T00:00:00Z\"}",
    })
    void flagsMalformedBody(String body) {
        assertEquals(List.of("unreadable: " + body), read("payment.succeeded", body).stream().map(Event::problem).toList());
    }

    @Test
    void flagsNullBody() {
        assertEquals("unreadable: ", read("payment.succeeded", null).get(0).problem());
    }

    @Test
    void futureEventDoesNotAdvanceWatermark() {
        Instant now = Instant.parse("2026-12-22T12:00:00Z");
        EventTime time = new EventTime(Clock.fixed(now, ZoneOffset.UTC));
        assertEquals(Long.MIN_VALUE, watermark(time));
        for (Instant at : List.of(now.minusSeconds(5), now.plusSeconds(61), now.plusSeconds(86_400), now.minusSeconds(9))) {
            time.onEvent(new Event("", new Account("", "", ""), 0, at.toEpochMilli(), ""), 0, null);
        }
        assertEquals(now.minusSeconds(5).toEpochMilli(), watermark(time));
    }

    private static long watermark(EventTime time) {
        long[] out = new long[1];
        time.onPeriodicEmit(new WatermarkOutput() {
            @Override
            public void emitWatermark(Watermark watermark) {
                out[0] = watermark.getTimestamp();
            }

            @Override
            public void markIdle() {}

            @Override
            public void markActive() {}
        });
        return out[0];
    }
}
