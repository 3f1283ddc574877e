package com.github.retryproof.totals;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.PrintWriter;
import java.io.StringWriter;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Properties;
import org.apache.flink.runtime.throwable.ThrowableClassifier;
import org.apache.flink.runtime.throwable.ThrowableType;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.postgresql.Driver;

class DatabaseTest {
    private static final String QUEUE = "kafka://a:1/events";

    // Each URL has the meaning that pgx gives it.
    @ParameterizedTest
    @CsvSource(delimiter = '|', textBlock = """
            postgres://u:p@a,b,c/d                           | a,b,c     | 5432,5432,5432 | d   | u   | p
            postgresql://u:p@db_1:1,b/d?pool_max_conns=4     | db_1,b    | 1,5432         | d   | u   | p
            postgres://u:p@[::1]:1,[::2]/d                   | [::1],[::2] | 1,5432       | d   | u   | p
            postgres://u+v:p+q@a/d+e                         | a         | 5432           | d+e | u+v | p+q
            postgres://u%40v:%2F%25%20%C3%A9@a/d%2Fe         | a         | 5432           | d/e | u@v | /% é
            postgres://u:1?p#q:[r]^@a/d                      | a         | 5432           | d   | u   | 1?p#q:[r]^
            postgres://u:p@a                                 | a         | 5432           | u   | u   | p
            postgres://x:y@a/d?user=u@v&password=p+q%26/@#   | a         | 5432           | d   | u@v | p+q&/@#
            postgres://a:1?user=u&password=p@q               | a         | 1              | u   | u   | p@q
            postgres://u:p@/?host=a,b&port=1,2&dbname=d      | a,b       | 1,2            | d   | u   | p
            """)
    void readsTheUrlsOfTheService(String url, String hosts, String ports, String name, String user, String password) {
        Properties settings = new Properties();
        String address = Database.toJdbc(url, settings);
        assertFalse(address.contains("password"), address);

        Properties got = Driver.parseURL(address, settings);
        List<String> keys = List.of("PGHOST", "PGPORT", "PGDBNAME", "user", "password");
        assertEquals(List.of(hosts, ports, name, user, password), keys.stream().map(got::getProperty).toList());
    }

    @Test
    void connectsToThePrimary() throws Exception {
        URI primary = URI.create(Services.service("RETRYPROOF_TEST_POSTGRES"));
        // Without a standby, the list starts with a port on which nothing listens.
        URI other = URI.create(System.getenv().getOrDefault("RETRYPROOF_TEST_POSTGRES_REPLICA", "postgres://127.0.0.1:1"));
        String url = "postgres://%s@%s:%d,%s:%d%s?%s".formatted(
                primary.getRawUserInfo(), other.getHost(), other.getPort(), primary.getHost(), primary.getPort(), primary.getRawPath(),
                "connect_timeout=5&target_session_attrs=read-write&default_query_exec_mode=exec&pool_max_conns=4&role=pg_monitor");

        try (Connection db = new Database(url).connect();
                var row = db.createStatement().executeQuery("SELECT pg_is_in_recovery(), current_user")) {
            assertTrue(row.next());
            assertFalse(row.getBoolean(1));
            assertEquals("pg_monitor", row.getString(2));
        }
    }

    // Every password contains QQ or 4711 on both sides of the character that breaks the URL.
    @ParameterizedTest
    @ValueSource(strings = {
        "postgres://u:QQ/QQ@h/d",
        "postgres://u:4711/QQ@h/d",
        "postgres://u:4711/QQ?QQ=QQ@h/d",
        "postgres://u:4711,QQ/QQ@h/d",
        "postgres://u:/QQ#QQ@h/d",
        "postgres://u:QQ@QQ@h/d",
        "postgres://u:QQ@QQ/QQ@h/d",
        "postgres://u:QQ@QQ?QQ=QQ@h/d",
        "postgres://u:QQ@QQ#QQ@h/d",
        "postgres://u:QQ%QQ@h/d",
        "postgres://u:QQ QQ@h/d",
        "postgres://u:QQ\nQQ@h/d",
        "postgres://u:QQ/d",
        "mysql://u:QQ@h/d",
        "postgres://u:QQ@h:port/d",
        "postgres://u:QQ@h:99999/d",
        "postgres://u:QQ@[::1/d",
        "postgres://u@h/d?password=QQ%QQ",
        "postgres://u@h/d?password=QQ&QQ",
        "postgres://u@h/d&password=QQ",
        "postgres://h/d?user=u?password=QQ",
        "postgres://u@h/d?sslmode=require?password=QQ",
    })
    void malformedUrlStopsTheJobWithoutShowingThePassword(String url, @TempDir Path dir) throws Exception {
        String[] args = {"--queue", QUEUE, "--store", url};
        Exception fromFlag = assertThrows(IllegalArgumentException.class, () -> Settings.parse(args));
        assertEquals(1, fromFlag.getMessage().lines().count());
        assertHidesPassword(fromFlag);

        Path file = Files.writeString(dir.resolve("url"), url);
        Exception fromFile = assertThrows(RuntimeException.class, () -> new Database("file:" + file).connect());
        assertEquals(ThrowableType.NonRecoverableError, ThrowableClassifier.getThrowableType(fromFile));
        assertHidesPassword(fromFile);
    }

    @ParameterizedTest
    @ValueSource(strings = {
        "--queue " + QUEUE + " --store postgres://u:QQ QQ@h/d", // the shell has split the password
        "--queue " + QUEUE + " --store postgres://u:QQ -QQ@h/d",
        "--queue " + QUEUE + " --store=postgres://u:QQ@h/d",
        "--queue postgres://u:QQ@h/d --store " + QUEUE,
    })
    void misplacedUrlDoesNotShowThePassword(String line) {
        assertHidesPassword(assertThrows(IllegalArgumentException.class, () -> Settings.parse(line.split(" "))));
    }

    @Test
    void failedConnectionDoesNotShowThePassword() {
        for (String url : List.of("postgres://u:4711?QQ#QQ@127.0.0.1:1/d", "postgres://u@127.0.0.1:1/d?password=QQ")) {
            Database database = new Database(url);
            assertHidesPassword(assertThrows(SQLException.class, database::connect));
            assertFalse(database.toString().contains("QQ"));
        }
    }

    private static void assertHidesPassword(Exception e) {
        StringWriter trace = new StringWriter();
        e.printStackTrace(new PrintWriter(trace));
        assertFalse(trace.toString().matches("(?s).*(QQ|4711).*"), trace.toString());
    }
}
