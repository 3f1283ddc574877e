package com.github.retryproof.totals;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.DateTimeException;
import java.time.Duration;
import java.time.ZoneId;
import java.time.ZoneOffset;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.TreeSet;
import org.apache.flink.util.ParameterTool;

/**
 * The job's command-line settings.
 *
 * @param queue kafka://HOST:PORT,…/TOPIC
 * @param kafka Kafka client properties, such as TLS settings and credentials
 * @param job the name under which results are stored
 * @param horizon the deduplication window, in event time
 * @param fromStart whether to delete existing results when starting without a checkpoint
 */
record Settings(String queue, Properties kafka, Database store, String job, Totals.Publish publish, Duration horizon,
        Zones zones, boolean fromStart) {
    static final String USAGE = """
            usage: --queue kafka://HOST:PORT/TOPIC --store postgres://USER:PASSWORD@HOST/NAME|file:PATH
              [--job totals]                  name to store results under; must be unique per job
              [--publish immediate]           when to write totals: immediate or on-checkpoint
              [--horizon-seconds 7200]        deduplication window; older events are dead-lettered
              [--time-zones "m1=Europe/Berlin;*=UTC"]  time zone per merchant; * sets the default
              [--kafka FILE]                  client.properties with TLS settings and credentials
              [--from-start]                  with no checkpoint, delete results and reprocess the topic""";

    static Settings parse(String[] args) throws IOException {
        // Errors quote no argument that could be a misplaced database URL, or part of one that the shell has split.
        ParameterTool flags;
        try {
            flags = ParameterTool.fromArgs(args);
        } catch (IllegalArgumentException e) {
            throw new IllegalArgumentException("an argument follows no flag; quote values that contain a space");
        }
        List<String> problems = new ArrayList<>();
        Set<String> unknown = new TreeSet<>(flags.toMap().keySet());
        unknown.removeAll(Set.of("queue", "store", "job", "publish", "horizon-seconds", "time-zones", "kafka", "from-start"));
        unknown.forEach(name -> problems.add("--" + name.replaceAll("(?s).*@.*|=.*", "…") + " is not a recognized flag"));

        String queue = flags.get("queue", "");
        if (!queue.matches("kafka://[^/]+/[\\w.-]+")) {
            problems.add("--queue must be kafka://HOST:PORT/TOPIC");
        }
        String store = flags.get("store", "");
        if (store.isEmpty()) {
            problems.add("--store must be postgres://… or file:PATH");
        }
        String publish = flags.get("publish", "immediate");
        if (!publish.equals("immediate") && !publish.equals("on-checkpoint")) {
            problems.add("--publish must be immediate or on-checkpoint, got \"" + publish + "\"");
        }
        String horizon = flags.get("horizon-seconds", "7200");
        if (!horizon.matches("[1-9]\\d{0,8}")) {
            problems.add("--horizon-seconds must be a positive integer, got \"" + horizon + "\"");
        }
        Zones zones = zones(flags.get("time-zones", ""), problems);
        if (!problems.isEmpty()) {
            throw new IllegalArgumentException(String.join("\n", problems) + "\n" + USAGE);
        }
        if (!store.matches("file:.+")) {
            Database.toJdbc(store, new Properties()); // reject a malformed URL before the job is submitted
        }

        return new Settings(
                queue,
                properties(flags.get("kafka")),
                new Database(store),
                flags.get("job", "totals"),
                publish.equals("immediate") ? Totals.Publish.IMMEDIATE : Totals.Publish.ON_CHECKPOINT,
                Duration.ofSeconds(Long.parseLong(horizon)),
                zones,
                flags.has("from-start"));
    }

    private static Zones zones(String text, List<String> problems) {
        Map<String, ZoneId> of = new HashMap<>(Map.of("*", ZoneOffset.UTC));
        for (String one : text.isEmpty() ? new String[0] : text.split(";")) {
            String[] pair = one.split("=", 2);
            try {
                of.put(pair[0], ZoneId.of(pair[pair.length - 1]));
            } catch (DateTimeException e) {
                problems.add("--time-zones: \"" + one + "\" is invalid; use the form m1=Europe/Berlin");
            }
        }
        return new Zones(of, of.get("*"));
    }

    private static Properties properties(String file) throws IOException {
        Properties out = new Properties();
        if (file != null) {
            try (var in = Files.newInputStream(Path.of(file))) {
                out.load(in);
            }
        }
        return out;
    }
}
