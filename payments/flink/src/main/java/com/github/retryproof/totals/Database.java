package com.github.retryproof.totals;

import java.io.IOException;
import java.io.Serializable;
import java.net.URI;
import java.net.URLDecoder;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Properties;
import org.postgresql.Driver;

/**
 * PostgreSQL connection settings.
 *
 * @param url postgres://USER:PASSWORD@HOST:PORT/NAME?sslmode=…, as for {@code retryproof-payments serve}, or
 *     file:PATH to read the URL on each task manager and keep the password out of the job's settings
 */
record Database(String url) implements Serializable {
    Connection connect() throws IOException, SQLException {
        String text = url.startsWith("file:") ? Files.readString(Path.of(url.substring("file:".length()))).strip() : url;
        URI uri;
        try {
            uri = URI.create(text);
        } catch (IllegalArgumentException e) {
            // Omit the cause, whose message would include the password.
            throw new IllegalArgumentException("--store is not a valid URL");
        }
        if (uri.getHost() == null || !uri.getScheme().startsWith("postgres")) {
            throw new IllegalArgumentException("--store must be postgres://USER:PASSWORD@HOST:PORT/NAME or file:PATH");
        }

        Properties settings = new Properties();
        // An unresponsive server must not block the job indefinitely.
        settings.setProperty("connectTimeout", "10");
        settings.setProperty("socketTimeout", "60");
        String[] user = uri.getRawUserInfo() == null ? new String[0] : uri.getRawUserInfo().split(":", 2);
        if (user.length > 0) {
            settings.setProperty("user", URLDecoder.decode(user[0], StandardCharsets.UTF_8));
        }
        if (user.length > 1) {
            settings.setProperty("password", URLDecoder.decode(user[1], StandardCharsets.UTF_8));
        }

        String port = uri.getPort() < 0 ? "" : ":" + uri.getPort();
        String query = uri.getRawQuery() == null ? "" : "?" + uri.getRawQuery();
        return new Driver().connect("jdbc:postgresql://" + uri.getHost() + port + uri.getRawPath() + query, settings);
    }
}
