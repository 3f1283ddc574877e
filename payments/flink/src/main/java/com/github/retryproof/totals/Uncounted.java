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
 * Parks the events that were not counted, each once, for whoever recounts the day. After a crash a
 * row may be there whose event was counted in the end: it asks for a look, and adds nothing.
 */
record Uncounted(Database database, String job) implements Sink<Event> {
    /** The embedded job takes up again what is parked under its own name, and would count a late copy twice. */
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
                throw new IllegalStateException(e); // every Java has it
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
