package com.github.retryproof.totals;

import java.sql.SQLException;
import org.apache.flink.runtime.throwable.ThrowableAnnotation;
import org.apache.flink.runtime.throwable.ThrowableType;

/** Another run writes the job's results by now, so this one must not, and must not be restarted. */
@ThrowableAnnotation(ThrowableType.NonRecoverableError)
final class Replaced extends SQLException {
    Replaced(String job) {
        super("another run has taken over the results of job " + job + ": this one writes nothing any more;"
                + " to run both, give them different names with --job");
    }
}
