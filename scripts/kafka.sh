#!/usr/bin/env bash
# Starts a Kafka broker on the data in DIR and waits until it listens on 127.0.0.1.
# A broker that is already running there is killed first.
#
#   scripts/kafka.sh fetch                       # prints the directory of its jars
#   scripts/kafka.sh JARS DIR PORT CONTROLLER_PORT
#
# Maven downloads the jars into bin/ on first use. The broker needs Java 17 and about 300 MB
# of memory. Its PID is written to DIR/pid and its output to DIR/log. For one node of a
# three-node cluster, set KAFKA_NODE=ID and KAFKA_VOTERS=ID@HOST:CONTROLLER_PORT,...
#
# KAFKA_SASL_PORT adds a listener for the user "service" with the password "secret" (SASL/PLAIN),
# who may do only what ACLs allow. Clients on PORT may still do everything.
set -euo pipefail

fetch() {
  local repo pom version jars
  repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
  pom=$repo/scripts/kafka/pom.xml
  version=$(sed -n '/<artifactId>kafka_/{n;s/.*<version>\(.*\)<.*/\1/p;}' "$pom")
  jars=$repo/bin/kafka-$version
  if [[ ! -d $jars ]]; then # the rename makes the download atomic
    rm -rf "$jars.part"
    mvn -B -ntp -f "$pom" dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$jars.part" >&2
    mv "$jars.part" "$jars"
  fi
  echo "$jars"
}

if [[ $# -eq 1 && $1 == fetch ]]; then
  fetch
  exit
fi
[[ $# -eq 4 ]] || { sed -n '2,/^set -/{/^set -/!s/^# \{0,1\}//p;}' "${BASH_SOURCE[0]}" >&2 && exit 2; }
jars=$1 dir=$2 port=$3 controller=$4

listens() { (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; }
runs() { kill -0 "$(<"$dir/pid")" 2>/dev/null; }

mkdir -p "$dir"
if [[ -f $dir/pid ]] && runs; then
  kill -KILL "$(<"$dir/pid")"
  while runs; do sleep 0.1; done
fi
cat >"$dir/server.properties" <<END
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$controller
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$controller
advertised.listeners=PLAINTEXT://127.0.0.1:$port
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
log.dirs=$dir/data
auto.create.topics.enable=false

# One node has no replicas.
offsets.topic.num.partitions=4
offsets.topic.replication.factor=1
transaction.state.log.num.partitions=4
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1

# Shorten the waits for more group members and for a killed broker's session to expire
# (15 s with the defaults).
group.initial.rebalance.delay.ms=0
broker.session.timeout.ms=4000
broker.heartbeat.interval.ms=500
controller.quorum.election.timeout.ms=300
controller.quorum.fetch.timeout.ms=500

# Compact soon after a segment is closed (15 s by default).
log.cleaner.backoff.ms=1000
END
if [[ -n ${KAFKA_SASL_PORT:-} ]]; then
  cat >>"$dir/server.properties" <<END
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$controller,SASL://127.0.0.1:$KAFKA_SASL_PORT
advertised.listeners=PLAINTEXT://127.0.0.1:$port,SASL://127.0.0.1:$KAFKA_SASL_PORT
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT
sasl.enabled.mechanisms=PLAIN
listener.name.sasl.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_service="secret";
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
END
fi
if [[ -n ${KAFKA_VOTERS:-} ]]; then # later properties override earlier ones
  cat >>"$dir/server.properties" <<END
node.id=${KAFKA_NODE:?}
controller.quorum.voters=$KAFKA_VOTERS
offsets.topic.replication.factor=3
broker.session.timeout.ms=9000
broker.heartbeat.interval.ms=2000
controller.quorum.election.timeout.ms=3000
controller.quorum.fetch.timeout.ms=5000
END
fi

cluster=retryproofTestsBrokerA # any 16 bytes in base64
java=(java -Xms64m -Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp "$jars/*")
if [[ ! -f $dir/data/meta.properties ]]; then
  "${java[@]}" kafka.tools.StorageTool format -t "$cluster" -c "$dir/server.properties" >"$dir/log" 2>&1
fi
setsid "${java[@]}" kafka.Kafka "$dir/server.properties" >>"$dir/log" 2>&1 </dev/null &
echo "$!" >"$dir/pid"
until listens; do
  runs || exit 1
  sleep 0.1
done
