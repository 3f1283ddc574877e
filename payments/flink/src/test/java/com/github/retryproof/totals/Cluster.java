package com.github.retryproof.totals;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;

/** A multi-process Flink cluster whose task managers can be killed. */
final class Cluster implements AutoCloseable {
    /** Settings that Flink's start scripts normally compute, sized for small processes. */
    private static final String SETTINGS = """
            jobmanager.rpc.address: 127.0.0.1
            jobmanager.rpc.port: %d
            jobmanager.memory.process.size: 700m
            rest.address: 127.0.0.1
            rest.bind-address: 127.0.0.1
            rest.port: %d
            taskmanager.host: 127.0.0.1
            taskmanager.bind-host: 127.0.0.1
            taskmanager.numberOfTaskSlots: 1
            taskmanager.cpu.cores: 1
            taskmanager.memory.framework.heap.size: 128m
            taskmanager.memory.framework.off-heap.size: 128m
            taskmanager.memory.task.heap.size: 512m
            taskmanager.memory.task.off-heap.size: 0
            taskmanager.memory.managed.size: 0
            taskmanager.memory.jvm-metaspace.size: 256m
            taskmanager.memory.jvm-overhead.min: 128m
            taskmanager.memory.jvm-overhead.max: 128m
            taskmanager.memory.network.min: 64m
            taskmanager.memory.network.max: 64m
            pekko.ask.timeout: 1 min
            heartbeat.interval: 1000
            execution.checkpointing.interval: 1 s
            execution.checkpointing.dir: %s
            execution.checkpointing.savepoint-dir: %s
            execution.checkpointing.externalized-checkpoint-retention: RETAIN_ON_CANCELLATION
            restart-strategy.type: fixed-delay
            restart-strategy.fixed-delay.attempts: 1000000
            restart-strategy.fixed-delay.delay: 500 ms
            """;

    private final Path folder;
    private final String jars;
    private final Process jobManager;
    private final Process[] taskManagers;
    private boolean closed;

    /** @param jars the directory containing Flink's jars */
    Cluster(Path folder, Path jars, int size) throws Exception {
        this.folder = folder;
        this.jars = jars + "/*";
        int port = freePort();
        Files.writeString(folder.resolve("config.yaml"), SETTINGS.formatted(freePort(), port,
                folder.resolve("checkpoints").toUri(), folder.resolve("savepoints").toUri()));
        Files.writeString(folder.resolve("log4j2.properties"), """
                rootLogger.level = ${sys:level}
                rootLogger.appenderRef.out.ref = out
                appender.out.name = out
                appender.out.type = CONSOLE
                appender.out.layout.type = PatternLayout
                appender.out.layout.pattern = %d{ISO8601} %-5p %c{1} %m%n
                """);
        Runtime.getRuntime().addShutdownHook(new Thread(this::close));
        jobManager = java("jobmanager", "256m", "org.apache.flink.runtime.entrypoint.StandaloneSessionClusterEntrypoint",
                "--configDir", folder.toString());
        taskManagers = new Process[size];
        while (!isListening(port)) {
            if (!jobManager.isAlive()) {
                throw new IllegalStateException("the job manager did not start: see " + folder);
            }
            LockSupport.parkNanos(100_000_000);
        }
        for (int i = 0; i < size; i++) {
            startTaskManager(i);
        }
    }

    private static boolean isListening(int port) {
        try {
            new Socket("127.0.0.1", port).close();
            return true;
        } catch (IOException e) {
            return false;
        }
    }

    private static int freePort() throws IOException {
        try (ServerSocket s = new ServerSocket(0)) {
            return s.getLocalPort();
        }
    }

    private Process java(String name, String heap, String... command) throws IOException {
        List<String> all = new ArrayList<>(List.of(ProcessHandle.current().info().command().orElse("java"), "-Xmx" + heap,
                "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1",
                "--add-opens=java.base/java.util=ALL-UNNAMED", "--add-opens=java.base/java.lang=ALL-UNNAMED",
                "-Dlog4j.configurationFile=" + folder.resolve("log4j2.properties"),
                "-Dpekko.remote.classic.startup-timeout=180s", // not settable through Flink; 10 s is too short under load
                "-Dlevel=" + (name.equals("flink") ? "OFF" : "INFO"), "-cp", jars));
        all.addAll(List.of(command));
        ProcessBuilder b = new ProcessBuilder(all).directory(folder.toFile()).redirectErrorStream(true)
                .redirectOutput(ProcessBuilder.Redirect.appendTo(folder.resolve(name + ".log").toFile()));
        b.environment().put("FLINK_CONF_DIR", folder.toString());
        return b.start();
    }

    /** Starts a task manager and restarts it whenever it exits. */
    private synchronized void startTaskManager(int i) {
        if (closed) {
            return;
        }
        try {
            taskManagers[i] = java("taskmanager", "700m", "org.apache.flink.runtime.taskexecutor.TaskManagerRunner",
                    "--configDir", folder.toString());
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
        taskManagers[i].onExit().thenRun(() -> startTaskManager(i));
    }

    /** Kills a task manager with SIGKILL. */
    synchronized void killTaskManager(int i) {
        taskManagers[i].destroyForcibly();
    }

    /** Runs {@code flink ARGUMENTS} and returns its output. */
    String flink(String... arguments) throws Exception {
        List<String> command = new ArrayList<>(List.of("org.apache.flink.client.cli.CliFrontend"));
        command.addAll(List.of(arguments));
        Path log = folder.resolve("flink.log");
        Files.deleteIfExists(log);
        Process p = java("flink", "256m", command.toArray(String[]::new));
        if (!p.waitFor(5, TimeUnit.MINUTES) || p.exitValue() != 0) {
            p.destroyForcibly();
            throw new IllegalStateException("flink " + String.join(" ", arguments) + " failed:\n" + Files.readString(log));
        }
        return Files.readString(log);
    }

    @Override
    public synchronized void close() {
        closed = true;
        for (Process p : taskManagers) {
            if (p != null) {
                p.destroyForcibly();
            }
        }
        jobManager.destroyForcibly();
    }
}
