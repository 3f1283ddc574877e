package com.github.retryproof.totals;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.time.Clock;
import java.util.HexFormat;
import org.apache.flink.api.connector.sink2.Sink;
import org.apache.flink.api.connector.sink2.SinkWriter;
import org.apache.flink.api.connector.sink2.WriterInitContext;

/**
 * Writes uncounted events to the dead-letter table, once per ID, for an operator to review. After a
 * crash, a row may refer to an event that was counted on replay. Rows never affect totals.
 */
record DeadLetterSink(Database database, String job) implements Sink<Event> {
    /** Keeps the embedded Go job from redriving these rows, which could count a late duplicate twice. */
    static final String SUFFIX = "/uncounted";

    @Override
    public SinkWriter<Event> createWriter(WriterInitContext context) throws IOException {
        try {
            Connection db = database.connect();
            return new Writer(db, job + SUFFIX, db.prepareStatement("INSERT INTO retryproof.stream_dead_letters"
                    + " (job, digest, event_id, at, data, reason, failed_at, row_version) VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
                    + " ON CONFLICT DO NOTHING"));
        } catch (SQLException e) {
            throw new IOException(e);
        }
    }

    private record Writer(Connection db, String job, PreparedStatement insert) implements SinkWriter<Event> {
        private static final ObjectMapper JSON = new ObjectMapper();

        @Override
        public void write(Event event, Context context) throws IOException {
            byte[] id = event.id().getBytes(StandardCharsets.UTF_8);
            long now = Clock.systemUTC().millis() * 1000;
            Object[] row = {job, digest(id), id, Math.max(event.at(), 0) * 1000, JSON.writeValueAsBytes(event),
                event.problem().getBytes(StandardCharsets.UTF_8), now, now};
            try {
                for (int i = 0; i < row.length; i++) {
                    insert.setObject(i + 1, row[i]);
                }
                insert.executeUpdate();
            } catch (SQLException e) {
                throw new IOException(e);
            }
        }

        private static String digest(byte[] id) {
            try {
                return HexFormat.of().formatHex(MessageDigest.getInstance("SHA-256").digest(id));
            } catch (NoSuchAlgorithmException e) {
                throw new IllegalStateException(e); // every JVM must support SHA-256
            }
        }

        @Override
        public void flush(boolean endOfInput) {}

        @Override
        public void close() throws SQLException {
            db.close();
        }
    }
}
