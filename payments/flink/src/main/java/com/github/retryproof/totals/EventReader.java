package com.github.retryproof.totals;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.time.DateTimeException;
import java.time.Instant;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.connector.kafka.source.reader.deserializer.KafkaRecordDeserializationSchema;
import org.apache.flink.util.Collector;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.header.Header;

/**
 * Parses outbox events from Kafka, skipping types that do not affect totals. A malformed event is
 * emitted with {@link Event#problem} set, so that it neither stops the job nor disappears silently.
 */
class EventReader implements KafkaRecordDeserializationSchema<Event> {
    private static final JsonFactory JSON = new JsonFactory();

    private final Zones zones;

    EventReader(Zones zones) {
        this.zones = zones;
    }

    /** Returns 1 if the event type adds to the total, -1 if it subtracts, and 0 if it is ignored. */
    int sign(String type) {
        return switch (type) {
            case "payment.succeeded", "payment.dispute_reversed", "refund.reversed" -> 1;
            case "refund.succeeded", "payment.disputed", "refund.external", "payment.reversed" -> -1;
            default -> 0;
        };
    }

    @Override
    public void deserialize(ConsumerRecord<byte[], byte[]> record, Collector<Event> out) {
        int sign = sign(header(record, "ce_type"));
        if (sign != 0) {
            out.collect(read(header(record, "ce_id"), sign, record));
        }
    }

    private Event read(String id, int sign, ConsumerRecord<byte[], byte[]> record) {
        String merchant = "";
        String currency = "";
        String at = "";
        long amount = 0;
        byte[] body = record.value() == null ? new byte[0] : record.value();
        try (JsonParser json = JSON.createParser(body)) {
            json.nextToken();
            while (json.nextToken() == JsonToken.FIELD_NAME) {
                String name = json.currentName();
                JsonToken value = json.nextToken();
                switch (name) {
                    case "merchant_id" -> merchant = json.getValueAsString("");
                    case "currency" -> currency = json.getValueAsString("");
                    case "at" -> at = json.getValueAsString("");
                    case "amount" -> amount = value == JsonToken.VALUE_NUMBER_INT ? json.getLongValue() : 0;
                    default -> {}
                }
                json.skipChildren();
            }

            Instant time = Instant.parse(at);
            Account account = new Account(merchant, zones.day(merchant, time), currency);
            boolean valid = !id.isEmpty() && !merchant.isEmpty() && !currency.isEmpty() && amount > 0;
            return new Event(id, account, sign * amount, time.toEpochMilli(), valid ? "" : unreadable(body));
        } catch (IOException | DateTimeException | ArithmeticException e) {
            // Long.MIN_VALUE keeps the event from advancing the watermark.
            return new Event(id, new Account(merchant, "", currency), sign * amount, Long.MIN_VALUE, unreadable(body));
        }
    }

    private static String unreadable(byte[] body) {
        return "unreadable: " + new String(body, 0, Math.min(body.length, 4096), StandardCharsets.UTF_8);
    }

    private static String header(ConsumerRecord<byte[], byte[]> record, String name) {
        Header header = record.headers().lastHeader(name);
        return header == null ? "" : new String(header.value(), StandardCharsets.UTF_8);
    }

    @Override
    public TypeInformation<Event> getProducedType() {
        return TotalsJob.EVENT;
    }
}
