package com.github.retryproof.totals;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.File;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Clock;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;

/** Runs the crash scenarios shared with the embedded Go job. */
class ResultsTest {
    record Case(String name, List<Step> steps) {}

    record Step(String writer, @JsonProperty("do") String what, String run, String checkpoint, int attempt, long id,
            List<String> rows, List<String> state, boolean replaced) {}

    /** A simulated writer process. */
    private record Writer(Results results, String[] run, int[] attempt) {}

    private final Database database = new Database(Services.service("RETRYPROOF_TEST_POSTGRES"));

    @TestFactory
    Stream<DynamicTest> script() throws Exception {
        Case[] cases = new ObjectMapper().readValue(new File("../../patterns/stream/streamtest/results.json"), Case[].class);
        return Stream.of(cases).map(c -> DynamicTest.dynamicTest(c.name(), () -> play(c.steps())));
    }

    private void play(List<Step> steps) throws Exception {
        String job = "test-" + UUID.randomUUID();
        Map<String, Writer> writers = new HashMap<>();
        Map<String, Long> checkpoints = new HashMap<>();
        try (Connection db = database.connect()) {
            for (int i = 0; i < steps.size(); i++) {
                Step s = steps.get(i);
                String step = "step " + (i + 1);
                if (s.what().equals("table")) {
                    assertEquals(s.rows(), rows(db, job), step);
                    continue;
                }
                if (s.what().equals("empty")) {
                    empty(db, job);
                    continue;
                }
                if (!writers.containsKey(s.writer())) {
                    Results results = new Results(database.connect(), job, Clock.systemUTC());
                    writers.put(s.writer(), new Writer(results, new String[1], new int[1]));
                }
                boolean replaced = false;
                try {
                    act(writers.get(s.writer()), s, checkpoints);
                } catch (FencedException e) {
                    replaced = true;
                }
                assertEquals(s.replaced(), replaced, step + ": fenced");
            }
        } finally {
            for (Writer w : writers.values()) {
                w.results().close();
            }
        }
    }

    private void act(Writer w, Step s, Map<String, Long> checkpoints) throws Exception {
        switch (s.what()) {
            case "start" -> {
                w.run()[0] = s.run();
                w.attempt()[0] = s.attempt();
                w.results().start(s.run(), s.attempt(), 0);
            }
            case "restore" -> {
                long tag = checkpoints.getOrDefault(s.checkpoint(), 0L);
                w.results().start(w.run()[0], w.attempt()[0], tag); // idempotent; this call adds the checkpoint
                Map<Account, Total> state = totals(s.state());
                w.results().repair(tag, account -> true, state::get);
                if (!w.results().follows(tag, tag)) {
                    w.results().write(state, w.results().tag());
                }
            }
            case "write" -> w.results().write(totals(s.rows()), w.results().tag());
            case "barrier" -> {
                long tag = w.results().tagAfter(s.id());
                w.results().complete(tag);
                w.results().passBarrier(s.id());
                checkpoints.put(s.checkpoint(), tag);
            }
            default -> throw new IllegalArgumentException("unknown step " + s.what());
        }
    }

    private static Map<Account, Total> totals(List<String> rows) {
        Map<Account, Total> out = new HashMap<>();
        for (String row : rows == null ? List.<String>of() : rows) {
            String[] f = row.split(" ");
            out.put(new Account(f[0], f[1], f[2]), new Total(Long.parseLong(f[3]), Long.parseLong(f[4])));
        }
        return out;
    }

    private static List<String> rows(Connection db, String job) throws SQLException {
        List<String> out = new ArrayList<>();
        try (var s = db.prepareStatement("SELECT concat_ws(' ', merchant, day, currency, total, count)"
                + " FROM retryproof.stream_totals WHERE job = ?")) {
            s.setString(1, job);
            var row = s.executeQuery();
            while (row.next()) {
                out.add(row.getString(1));
            }
        }
        Collections.sort(out);
        return out;
    }

    private static void empty(Connection db, String job) throws SQLException {
        for (String table : List.of("stream_jobs", "stream_runs", "stream_totals")) {
            try (var s = db.prepareStatement("DELETE FROM retryproof." + table + " WHERE job = ?")) {
                s.setString(1, job);
                s.executeUpdate();
            }
        }
    }
}
