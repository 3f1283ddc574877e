package com.github.retryproof.totals;

import java.sql.SQLException;
import org.apache.flink.runtime.throwable.ThrowableAnnotation;
import org.apache.flink.runtime.throwable.ThrowableType;

/** Thrown when a newer run has taken over the job's results. Flink must not restart this run. */
@ThrowableAnnotation(ThrowableType.NonRecoverableError)
final class FencedException extends SQLException {
    FencedException(String job) {
        super("another run has taken over the results of job " + job + ", so this run is stopping;"
                + " to run both, give them different names with --job");
    }
}
