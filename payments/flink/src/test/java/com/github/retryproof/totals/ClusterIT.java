package com.github.retryproof.totals;

import static com.github.retryproof.totals.Services.NOON;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;

/** Tests the packaged jar on a multi-process cluster. Takes minutes; run with scripts/flink.sh. */
class ClusterIT {
    private static final Path JAR = Path.of("target/totals.jar").toAbsolutePath();
    private static final Path FLINK = Path.of(System.getProperty("flink.jars", "../../bin/flink-2.3.0")).toAbsolutePath();

    /** Holds the cluster's logs, which are kept after the test. */
    private final Path folder = Files.createTempDirectory(Files.createDirectories(JAR.resolveSibling("clusters")), "");

    ClusterIT() throws IOException {}

    private static String find(String regex, String in) {
        Matcher m = Pattern.compile(regex).matcher(in);
        assertTrue(m.find(), regex + " is not in:\n" + in);
        return m.group(1);
    }

    private static String submit(Cluster cluster, Services on, int parallelism, String... options) throws Exception {
        var command = new ArrayList<>(List.of("run", "-d", "-p", "" + parallelism));
        command.addAll(List.of(options));
        command.add(JAR.toString());
        command.addAll(List.of(on.flags()));
        return find("JobID (\\w+)", cluster.flink(command.toArray(String[]::new)));
    }

    /** Follows the procedure in README.md. */
    @Test
    void submitUpgradeAndRollBack() throws Exception {
        try (Services on = new Services(2); Cluster cluster = new Cluster(folder, FLINK, 2)) {
            String first = submit(cluster, on, 2);
            on.send("payment.succeeded", "pay_1", "m1", 12_000, NOON);
            on.await(on.job, Map.of("m1", "12000/1"));

            String savepoint = find("Savepoint completed. Path: (\\S+)", cluster.flink("stop", first));
            String second = submit(cluster, on, 1, "-s", savepoint);
            on.send("payment.succeeded", "pay_7", "m1", 3000, NOON);
            on.await(on.job, Map.of("m1", "15000/2"));

            cluster.flink("cancel", second);
            submit(cluster, on, 2, "-s", savepoint);
            on.send("payment.succeeded", "pay_8", "m2", 500, NOON);
            on.await(on.job, Map.of("m1", "15000/2", "m2", "500/1"));
        }
    }

    @Test
    void totalsSurviveTaskManagerKills() throws Exception {
        int kills = Integer.getInteger("kills", 30);
        long seed = Long.getLong("seed", System.nanoTime());
        System.out.println("kills=" + kills + " seed=" + seed);
        Random random = new Random(seed);
        try (Services on = new Services(4); Cluster cluster = new Cluster(folder, FLINK, 3)) { // one to spare
            submit(cluster, on, 2);
            Load load = new Load(on, random);
            Thread sender = new Thread(load);
            sender.start();
            load.awaitCounted(1);
            for (int i = 1; i <= kills; i++) {
                Thread.sleep(random.nextInt(4000)); // anywhere between two barriers
                long counted = load.counted();
                cluster.killTaskManager(random.nextInt(3));
                load.awaitCounted(counted + 1); // wait for recovery
                System.out.println("kill " + i + ": " + load.counted() + " of " + load.sent() + " events counted");
            }
            load.stop();
            sender.join();
            load.awaitCounted(load.sent());
            on.await(on.job, load.totals());
        }
    }
}
