#!/usr/bin/env bash
# Runs all tests of the Flink job, also those that take minutes: the steps of its README on a cluster of
# processes, and a task manager that is killed again and again while events come.
#
#   scripts/flink.sh [-Dkills=30] [-Dseed=N]     # all tests
#   scripts/flink.sh bench [-Devents=1000000]    # events a second, CPU by step, freshness of both sinks
#
# It needs a JDK 17 and Maven. The logs of the clusters stay in payments/flink/target/clusters.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
tests='*Test,ClusterIT'
if [[ ${1:-} == bench ]]; then
  tests=BenchIT
  shift
fi
[[ ${1:--D} == -D* ]] || { sed -n '2,/^set -/{/^set -/!s/^# \{0,1\}//p;}' "${BASH_SOURCE[0]}" >&2 && exit 2; }

version=$(sed -n 's/.*<flink.version>\(.*\)<.*/\1/p' payments/flink/pom.xml)
jars=$PWD/bin/flink-$version
if [[ ! -d $jars ]]; then # all of them or none
  rm -rf "$jars.part"
  mvn -B -ntp -q -f scripts/flink/pom.xml -Dflink.version="$version" dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$jars.part"
  mv "$jars.part" "$jars"
fi
mvn -B -ntp -q -f payments/flink/pom.xml package -DskipTests
# shellcheck disable=SC2016 # services.sh sets these
scripts/services.sh run --only postgres,kafka -- bash -c '
  go run ./cmd/retryproof migrate up --store "$RETRYPROOF_TEST_POSTGRES" >/dev/null
  exec mvn -B -ntp -f payments/flink/pom.xml surefire:test "$@"' - -Dtest="$tests" -Dflink.jars="$jars" "$@"
