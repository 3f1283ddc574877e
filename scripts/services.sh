#!/usr/bin/env bash
# Starts the services that tests need, runs a command, and stops them again.
#
#   scripts/services.sh run [--only LIST] -- CMD [ARG]...
#
# LIST is comma-separated: postgres, replica, postgres16, repack, pgbouncer, nats, kafka, rabbitmq, dynamodb, sqs,
# mysql, mysql84, valkey, stripe, etcd, chromium, interop. The default is all. The script exports the variables below and
# exits with CMD's status. If a variable is already set, its service is not started.
#
#   RETRYPROOF_TEST_POSTGRES          PostgreSQL with default durability (fsync on)
#   RETRYPROOF_TEST_POSTGRES_REPLICA  a read-only hot standby
#   RETRYPROOF_TEST_POSTGRES_PAIR     command that starts a primary and standby and prints their URLs
#   RETRYPROOF_TEST_POSTGRES_16       binaries of conda-forge's newest PostgreSQL, or else of a local 16 or later
#   RETRYPROOF_TEST_PG_REPACK         path of pg_repack, for the server of RETRYPROOF_TEST_POSTGRES
#   RETRYPROOF_TEST_PGBOUNCER         PgBouncer with pool_mode=transaction
#   RETRYPROOF_TEST_MYSQL             MariaDB, or the MySQL server binary that $MYSQLD names
#   RETRYPROOF_TEST_MYSQL_SPARE       a second server, whose global settings a test may change
#   RETRYPROOF_TEST_MYSQL_PRIVATE     command that runs a server for one test; see run_private_mysql
#   RETRYPROOF_TEST_MYSQL_84          path of MySQL 8.4's mysqld, from conda-forge (not started)
#   RETRYPROOF_TEST_NATS              nats-server with JetStream, syncing every write
#   RETRYPROOF_TEST_KAFKA             a single Apache Kafka broker
#   RETRYPROOF_TEST_KAFKA_SASL        that broker, for the user "service", who needs ACLs
#   RETRYPROOF_TEST_RABBITMQ          RabbitMQ without plugins
#   RETRYPROOF_TEST_DYNAMODB          moto, a DynamoDB and SNS emulator (see scripts/awslocal.py)
#   RETRYPROOF_TEST_SQS               ElasticMQ, an SQS emulator
#   RETRYPROOF_TEST_*_CRASH           command that kills and restarts one of the four above
#   RETRYPROOF_TEST_VALKEY            Valkey, or Redis as a fallback
#   RETRYPROOF_TEST_STRIPE_MOCK       stripe-mock, which validates requests to Stripe's API
#   RETRYPROOF_TEST_ETCD              path of the etcd binary (not started)
#   RETRYPROOF_TEST_PATRONI           PostgreSQL binaries for Patroni (only if LIST has patroni)
#   RETRYPROOF_TEST_REGIONS           two servers for logical replication (only if LIST has regions)
#   RETRYPROOF_TEST_VITESS            command that controls a Vitess cluster (only if LIST has vitess)
#   RETRYPROOF_TEST_TEMPORAL          Temporal's development server, from conda-forge (only if LIST has temporal)
#   RETRYPROOF_TEST_CHROMIUM          path of the Chromium binary (not started)
#   RETRYPROOF_TEST_INTEROP           lets tests download third-party libraries into bin/
#
# Servers use a temporary directory and free ports on 127.0.0.1, so runs can share a machine.
# When run as root, the script installs missing servers with apt-get (Chromium only in CI,
# because of its size). An unavailable service is a warning, or an error if CI is set.
# shellcheck disable=SC2317 # functions are called by trap and until_true
set -euo pipefail

readonly STRIPE_MOCK_VERSION=v0.203.0
readonly ETCD_VERSION=v3.7.4
readonly VITESS_VERSION=v0.24.4
readonly MOTO_VERSION=5.2.5
repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
readonly repo

log() { printf 'services: %s\n' "$*" >&2; }
die() {
  log "ERROR: $*"
  exit 1
}
usage() {
  sed -n '2,/^# shellcheck/{/^# shellcheck/!s/^# \{0,1\}//p;}' "${BASH_SOURCE[0]}" >&2
  exit 2
}

# missing SERVICE HINT: exits in CI, warns otherwise.
missing() {
  [[ -z ${CI:-} ]] || die "$1: $2"
  log "WARNING: no $1: $2; tests that need it will skip"
}

# --- cleanup -----------------------------------------------------------------

dir=       # the temporary directory
command_pid= # CMD, when it runs in the background
pids=()    # servers started with &
clusters=() # data directories of running PostgreSQL servers, the replica last

cleanup() {
  local rc=$? i
  trap '' INT TERM HUP
  trap - EXIT
  set +e
  if [[ -n $command_pid ]]; then
    kill -TERM -- "-$command_pid" 2>/dev/null
    wait "$command_pid" 2>/dev/null
  fi
  # SIGKILL is safe because the data is discarded. On SIGTERM, PgBouncer waits for its clients.
  for ((i = ${#pids[@]} - 1; i >= 0; i--)); do
    kill -KILL "${pids[i]}" 2>/dev/null
    wait "${pids[i]}" 2>/dev/null
  done
  for i in "$dir"/*/pid "$dir"/*/*/postmaster.pid; do
    [[ ! -f $i ]] || kill -KILL "$(head -n 1 "$i")" 2>/dev/null
  done
  for ((i = ${#clusters[@]} - 1; i >= 0; i--)); do
    as_server "$pg_bin/pg_ctl" stop -D "${clusters[i]}" -m immediate -t 30 >/dev/null 2>&1
  done
  if [[ -n $dir ]]; then
    # A long run leaves many database files, and each deletion waits for the disk.
    find "$dir" -type f -print0 | xargs -0 -n 200 -P 32 rm -f
    rm -rf "$dir"
  fi
  exit "$rc"
}

# --- tools -------------------------------------------------------------------

is_root() { [[ $(id -u) -eq 0 ]]; }

server_user() {
  if id -u postgres >/dev/null 2>&1; then echo postgres; else echo nobody; fi
}

# become CMD...: execs CMD as an unprivileged user. PostgreSQL and PgBouncer do not run as root.
become() {
  local user
  user=$(server_user)
  cd "$dir"
  if is_root; then
    HOME=$dir exec setpriv --reuid="$user" --regid="$(id -g "$user")" --clear-groups -- "$@"
  fi
  exec "$@"
}

# as_server CMD...: like become, but in a subshell.
as_server() { (become "$@"); }

# install PACKAGE...: installs Debian packages. It fails without root or apt-get.
install() {
  local try
  is_root && command -v apt-get >/dev/null || return 1
  log "installing $*"
  for try in 1 2 3; do # another process may hold apt's lock
    # RUNLEVEL=1 stops Debian from starting the installed services.
    if { apt-get update -qq && RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive \
      apt-get install -y -qq -o DPkg::Lock::Timeout=300 --no-install-recommends "$@"; } >"$dir/apt.log" 2>&1; then
      return 0
    fi
    sleep $((try * 5))
  done
  tail -n 20 "$dir/apt.log" >&2
  return 1
}

# conda_install NAME SPEC...: installs conda-forge packages in $dir/NAME, where the server user
# can run them. It fails without micromamba, which caches the downloads.
conda_install() {
  local prefix=$dir/$1
  shift
  [[ ! -d $prefix/bin ]] || return 0
  command -v micromamba >/dev/null || return 1
  log "installing $* from conda-forge"
  micromamba create -y -q -p "$prefix" --override-channels -c conda-forge "$@" >"$prefix.log" 2>&1 ||
    { log_of "$prefix.log" && return 1; }
}

used_ports=" "
# free_port sets $port to an unused port below the ephemeral range.
free_port() {
  while :; do
    port=$((20000 + RANDOM % 12000))
    if [[ $used_ports != *" $port "* ]] && ! (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; then
      used_ports+="$port "
      return
    fi
  done
}

# until_true SECONDS CMD...: retries CMD every 100 ms until it succeeds.
until_true() {
  local n=$(($1 * 10))
  shift
  while ((n-- > 0)); do
    if "$@" >/dev/null 2>&1; then return 0; fi
    sleep 0.1
  done
  return 1
}

# log_of FILE: prints the end of a log after a startup failure.
log_of() { [[ ! -f $1 ]] || tail -n 15 "$1" >&2; }

# --- PostgreSQL --------------------------------------------------------------

pg_bin=
find_postgres() {
  local candidate
  for candidate in "$(readlink -f "$(command -v initdb || true)" 2>/dev/null || true)" \
    $(printf '%s\n' /usr/lib/postgresql/*/bin/initdb | sort -Vr) /opt/homebrew/opt/postgresql*/bin/initdb; do
    if [[ -x $candidate && -x $(dirname "$candidate")/postgres ]]; then
      pg_bin=$(dirname "$candidate")
      return 0
    fi
  done
  return 1
}

# pg_start DATA PORT: starts a server on the data directory DATA.
pg_start() {
  as_server "$pg_bin/pg_ctl" start -D "$1" -w -t 60 -l "$1.log" -o "-p $2" >/dev/null 2>&1 || return 1
  clusters+=("$1")
}

# pg_true PORT CONDITION: succeeds if the SQL condition is true on that server.
pg_true() {
  [[ $(as_server "$pg_bin/psql" -X -q -A -t -h 127.0.0.1 -p "$1" -U retryproof -d retryproof -c "select $2") == t ]]
}

# new_primary DATA: creates and starts a server with a database, and sets $port.
new_primary() {
  local try
  # A linguistic collation, as in most production databases, exposes missing COLLATE clauses.
  as_server "$pg_bin/initdb" -D "$1" -U retryproof --auth=trust --data-checksums --encoding=UTF8 --locale=C.UTF-8 \
    --locale-provider=icu --icu-locale=en-US >"$dir/initdb.log" 2>&1 ||
    { rm -rf "$1" && as_server "$pg_bin/initdb" -D "$1" -U retryproof --auth=trust --data-checksums --encoding=UTF8 >"$dir/initdb.log" 2>&1; } ||
    { log_of "$dir/initdb.log" && die "initdb failed"; }
  as_server tee -a "$1/postgresql.conf" >/dev/null <<EOF
listen_addresses = '127.0.0.1'
unix_socket_directories = '$dir/sockets'
max_connections = 600
wal_level = logical
# The role has the name of the library's schema, which would become the default once a test creates it.
search_path = public
EOF
  for try in 1 2 3; do # another process may take the port first
    free_port
    if pg_start "$1" "$port"; then break; fi
    ((try < 3)) || { log_of "$1.log" && die "PostgreSQL did not start"; }
  done
  as_server "$pg_bin/createdb" -h "$dir/sockets" -p "$port" -U retryproof retryproof
  until_true 30 pg_true "$port" "not pg_is_in_recovery()" || die "PostgreSQL is not responding"
}

# new_standby DATA PRIMARY_PORT: creates and starts a hot standby, and sets $port.
new_standby() {
  local try
  as_server "$pg_bin/pg_basebackup" -h 127.0.0.1 -p "$2" -U retryproof -D "$1" -R -X stream \
    -c fast -C -S standby >"$dir/basebackup.log" 2>&1 || { log_of "$dir/basebackup.log" && die "pg_basebackup failed"; }
  for try in 1 2 3; do
    free_port
    if pg_start "$1" "$port"; then break; fi
    ((try < 3)) || { log_of "$1.log" && die "the standby did not start"; }
  done
  until_true 30 pg_true "$port" "pg_is_in_recovery()" || die "the standby is not responding"
  until_true 30 pg_true "$2" "exists(select from pg_stat_replication where state = 'streaming')" ||
    die "the standby is not streaming"
}

pg_url() { echo "postgres://retryproof@127.0.0.1:$1/retryproof?sslmode=disable"; }

pg_port=
start_postgres() {
  if ! find_postgres && ! { install postgresql && find_postgres; }; then
    missing PostgreSQL "install it (Debian: apt-get install postgresql; macOS: brew install postgresql)"
    return
  fi
  new_primary "$dir/primary"
  pg_port=$port
  RETRYPROOF_TEST_POSTGRES=$(pg_url "$port")
  export RETRYPROOF_TEST_POSTGRES
  log "PostgreSQL $("$pg_bin/postgres" -V | grep -oE '[0-9]+(\.[0-9]+)?' | head -n 1) on port $pg_port"
}

start_replica() {
  if [[ -z $pg_port ]]; then
    missing "PostgreSQL replica" "requires the postgres service started by this script"
    return
  fi
  new_standby "$dir/replica" "$pg_port"
  RETRYPROOF_TEST_POSTGRES_REPLICA=$(pg_url "$port")
  export RETRYPROOF_TEST_POSTGRES_REPLICA
  log "PostgreSQL read replica on port $port"
  cat >"$dir/pair" <<EOF
#!/usr/bin/env bash
source '$repo/scripts/services.sh'
dir='$dir' pg_bin='$pg_bin'
new_pair
EOF
  chmod 755 "$dir/pair"
  export RETRYPROOF_TEST_POSTGRES_PAIR=$dir/pair
}

# new_pair starts a primary and a standby for one test, and prints their URLs.
new_pair() {
  local home
  home=$(as_server mktemp -d "$dir/pair.XXXXXX")
  new_primary "$home/primary"
  local primary=$port
  new_standby "$home/standby" "$primary"
  pg_url "$primary"
  pg_url "$port"
}

# Logical replication in both directions needs version 16. The newest also serves the tests of versions.
find_or_install_postgres16() {
  local pg_bin # the other servers keep theirs
  if conda_install postgres16 'postgresql>=18'; then
    export RETRYPROOF_TEST_POSTGRES_16=$dir/postgres16/bin
  elif find_postgres && (($("$pg_bin/postgres" -V | grep -oE '[0-9]+' | head -n 1) >= 16)); then
    export RETRYPROOF_TEST_POSTGRES_16=$pg_bin
  else
    missing "PostgreSQL 16" "install it or a later version, or install micromamba"
  fi
}

# Its package may upgrade PostgreSQL's, so this runs before any server starts.
find_or_install_repack() {
  local major
  if find_postgres || { install postgresql && find_postgres; }; then
    major=$("$pg_bin/postgres" -V | grep -oE '[0-9]+' | head -n 1)
    [[ -x $pg_bin/pg_repack ]] || install "postgresql-$major-repack" || true
  fi
  if [[ -x $pg_bin/pg_repack ]]; then
    export RETRYPROOF_TEST_PG_REPACK=$pg_bin/pg_repack
  else
    missing pg_repack "install it (Debian: apt-get install postgresql-VERSION-repack)"
  fi
}

find_or_install_patroni() {
  if { command -v patroni >/dev/null && find_postgres; } || { install postgresql patroni python3-etcd && find_postgres; }; then
    export RETRYPROOF_TEST_PATRONI=$pg_bin
  else
    missing Patroni "install it (Debian: apt-get install postgresql patroni python3-etcd)"
  fi
}

find_pgbouncer() {
  pgbouncer=$(command -v pgbouncer || ls /usr/sbin/pgbouncer 2>/dev/null)
}

start_pgbouncer() {
  if [[ -z $pg_port ]]; then
    missing pgbouncer "requires the postgres service started by this script"
    return
  fi
  if ! find_pgbouncer && ! { install pgbouncer && find_pgbouncer; }; then
    missing pgbouncer "install it (Debian: apt-get install pgbouncer; macOS: brew install pgbouncer)"
    return
  fi
  local try prepared=
  # Versions from 1.21 can keep prepared statements. Tests need a pooler that does not.
  (($("$pgbouncer" --version | sed -nE '1s/[^.]*\.([0-9]+).*/\1/p') < 21)) || prepared='max_prepared_statements = 0'
  printf '"%s" ""\n' retryproof test_owner test_app | as_server tee "$dir/users.txt" >/dev/null
  for try in 1 2 3; do
    free_port
    as_server tee "$dir/pgbouncer.ini" >/dev/null <<EOF
[databases]
retryproof = host=127.0.0.1 port=$pg_port
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = $port
unix_socket_dir = $dir/sockets
auth_type = trust
auth_file = $dir/users.txt
pool_mode = transaction
max_client_conn = 300
$prepared
EOF
    become "$pgbouncer" "$dir/pgbouncer.ini" >"$dir/pgbouncer.log" 2>&1 </dev/null &
    pids+=("$!")
    if until_true 10 pg_true "$port" true; then break; fi
    kill "$!" 2>/dev/null || true
    ((try < 3)) || { log_of "$dir/pgbouncer.log" && die "pgbouncer did not start"; }
  done
  export RETRYPROOF_TEST_PGBOUNCER="postgres://retryproof@127.0.0.1:$port/retryproof?sslmode=disable"
  log "$("$pgbouncer" --version | head -n 1), pool_mode=transaction, on port $port"
}

# --- MySQL and MariaDB -------------------------------------------------------

find_mysql() {
  mysqld=${MYSQLD:-$(PATH=$PATH:/usr/sbin command -v mariadbd || PATH=$PATH:/usr/sbin command -v mysqld)}
}

# mysql_start DATA OPTION...: starts a server on the data directory DATA, and sets $port.
mysql_start() {
  local data=$1
  shift
  free_port

  # A server deletes the temporary tables in its tmpdir when it starts, including those of other servers.
  as_server mkdir -p "$data.tmp"
  become "$mysqld" --no-defaults --datadir="$data" --tmpdir="$data.tmp" --socket="$data.sock" --port="$port" \
    --bind-address=127.0.0.1 --max-connections=500 --skip-performance-schema "$@" >"$data.log" 2>&1 </dev/null &
  pids+=("$!")
  until_true 120 grep -q 'ready for connections' "$data.log" || { log_of "$data.log" && die "$mysqld did not start"; }
}

start_mysql() {
  if ! find_mysql && ! { install mariadb-server-core mariadb-client && find_mysql; }; then
    missing MariaDB "install it (Debian: apt-get install mariadb-server; macOS: brew install mariadb)"
    return
  fi

  command -v mysqldump >/dev/null || install mariadb-client || true

  local initialize=("$mysqld" --no-defaults --initialize-insecure) options=(--mysqlx=OFF)
  if [[ $("$mysqld" --version) == *MariaDB* ]]; then
    initialize=(mariadb-install-db --no-defaults --auth-root-authentication-method=normal --skip-test-db)
    options=(--innodb-log-file-size=32M)
  fi
  as_server mkdir "$dir/mysql.tmp"
  as_server "${initialize[@]}" --datadir="$dir/mysql" --tmpdir="$dir/mysql.tmp" "${options[@]}" >"$dir/mysql-init.log" 2>&1 ||
    { log_of "$dir/mysql-init.log" && die "${initialize[0]} failed"; }
  as_server cp -R "$dir/mysql" "$dir/mysql-spare"
  as_server cp -R "$dir/mysql" "$dir/mysql-template"
  rm -f "$dir/mysql-template/auto.cnf" # replication needs a different UUID on each server

  cat >"$dir/private-mysql" <<EOF
#!/usr/bin/env bash
source '$repo/scripts/services.sh'
dir='$dir' mysqld='$mysqld'
run_private_mysql "\$@" ${options[*]}
EOF
  chmod 755 "$dir/private-mysql"
  export RETRYPROOF_TEST_MYSQL_PRIVATE=$dir/private-mysql

  mysql_start "$dir/mysql-spare" "${options[@]}" --log-bin=binlog --server-id=1 --sync-binlog=1
  export RETRYPROOF_TEST_MYSQL_SPARE="mysql://root@127.0.0.1:$port/"
  mysql_start "$dir/mysql" "${options[@]}"
  export RETRYPROOF_TEST_MYSQL="mysql://root@127.0.0.1:$port/"
  log "$("$mysqld" --version) on port $port"
}

# run_private_mysql ID OPTION...: starts the server with that server_id, which is empty the first time,
# and prints its URL. It kills the server when standard input ends, so none outlives its test.
run_private_mysql() {
  local id=$1 data=$dir/mysql-$1
  shift
  [[ -d $data ]] || as_server cp -R "$dir/mysql-template" "$data"
  rm -f "$data.log" # it shows an earlier run as ready

  trap '{ kill -KILL "${pids[@]}" && wait; } 2>/dev/null' EXIT
  mysql_start "$data" "$@" --log-bin=binlog --server-id="$id" --sync-binlog=1
  echo "mysql://root@127.0.0.1:$port/"
  cat >/dev/null
}

install_mysql84() {
  if conda_install mysql8 mysql-{server,client}=8.4; then
    export RETRYPROOF_TEST_MYSQL_84=$dir/mysql8/bin/mysqld
  else
    missing "MySQL 8.4" "install micromamba"
  fi
}

# --- NATS --------------------------------------------------------------------

# nats_ready PORT: succeeds if the server reports that JetStream is enabled.
nats_ready() {
  local greeting
  exec 3<>"/dev/tcp/127.0.0.1/$1" || return 1
  read -r -t 2 greeting <&3 || greeting=
  exec 3>&-
  [[ $greeting == INFO*'"jetstream":true'* ]]
}

# start_nats builds the server from the workspace, whose tests compile the same packages to embed them.
start_nats() {
  local module=github.com/nats-io/nats-server/v2 version try
  version=$(awk -v module="$module" '$1 == module { print $2 }' "$repo/queue/nats/embedded/go.mod")
  local bin=$repo/bin/nats-server-$version
  if [[ ! -x $bin/nats-server ]]; then
    log "building nats-server $version"
    if ! GOWORK=$repo/go.work GOBIN=$bin go -C "$repo" install -ldflags='-s -w' "$module" >"$dir/nats-build.log" 2>&1; then
      log_of "$dir/nats-build.log"
      missing nats-server "it could not be built"
      return
    fi
  fi
  for try in 1 2 3; do
    free_port
    mkdir -p "$dir/jetstream"
    cat >"$dir/nats.conf" <<EOF
listen: "127.0.0.1:$port"
jetstream {
  store_dir: "$dir/jetstream"
  sync_interval: always
}
EOF
    "$bin/nats-server" -c "$dir/nats.conf" >"$dir/nats.log" 2>&1 </dev/null &
    pids+=("$!")
    if until_true 10 nats_ready "$port"; then break; fi
    kill "$!" 2>/dev/null || true
    ((try < 3)) || { log_of "$dir/nats.log" && die "nats-server did not start"; }
  done
  export RETRYPROOF_TEST_NATS="nats://127.0.0.1:$port"
  log "nats-server $version with JetStream on port $port"
}

# --- Temporal ----------------------------------------------------------------

start_temporal() {
  local temporal=$dir/temporal/bin/temporal try
  if ! conda_install temporal temporalio-cli && ! temporal=$(command -v temporal); then
    missing Temporal "install its CLI, or micromamba"
    return
  fi
  for try in 1 2 3; do
    free_port
    "$temporal" server start-dev --headless --ip 127.0.0.1 --port "$port" >"$dir/temporal-server.log" 2>&1 </dev/null &
    pids+=("$!")
    if until_true 60 grep -q "Server: .*:$port" "$dir/temporal-server.log"; then break; fi
    kill "$!" 2>/dev/null || true
    ((try < 3)) || { log_of "$dir/temporal-server.log" && die "Temporal did not start"; }
  done
  export RETRYPROOF_TEST_TEMPORAL=127.0.0.1:$port
  log "Temporal's development server on port $port"
}

# --- stripe-mock -------------------------------------------------------------

start_stripe_mock() {
  local bin=$repo/bin/stripe-mock-$STRIPE_MOCK_VERSION
  if [[ ! -x $bin/stripe-mock ]]; then
    log "building stripe-mock $STRIPE_MOCK_VERSION"
    if ! (cd / && GOBIN=$bin go install "github.com/stripe/stripe-mock@$STRIPE_MOCK_VERSION") >"$dir/stripe-build.log" 2>&1; then
      log_of "$dir/stripe-build.log"
      missing stripe-mock "it could not be built"
      return
    fi
  fi
  # Without -https-addr it also listens on a fixed port of every interface, and exits if that is taken.
  "$bin/stripe-mock" -http-addr 127.0.0.1:0 -https-addr 127.0.0.1:0 >"$dir/stripe.log" 2>&1 </dev/null &
  pids+=("$!")
  until_true 120 grep -q 'HTTP at address' "$dir/stripe.log" || { log_of "$dir/stripe.log" && die "stripe-mock did not start"; }
  RETRYPROOF_TEST_STRIPE_MOCK=http://$(sed -n 's/.*HTTP at address: //p' "$dir/stripe.log")
  export RETRYPROOF_TEST_STRIPE_MOCK
  log "stripe-mock $STRIPE_MOCK_VERSION at $RETRYPROOF_TEST_STRIPE_MOCK"
}

# --- Kafka -------------------------------------------------------------------

# kafka_tools: finds or installs Java and Maven. CI also needs javac for payments/flink.
kafka_tools() {
  command -v java >/dev/null && command -v mvn >/dev/null && { [[ -z ${CI:-} ]] || command -v javac >/dev/null; } ||
    install default-jdk-headless maven
}

start_kafka() {
  local home=$dir/kafka jars controller sasl
  if ! kafka_tools; then
    missing Kafka "it needs Java 17 and Maven (Debian: apt-get install default-jdk-headless maven; macOS: brew install openjdk maven)"
    return
  fi
  if ! jars=$("$repo/scripts/kafka.sh" fetch 2>"$dir/kafka.log"); then
    log_of "$dir/kafka.log"
    missing Kafka "its jars could not be fetched"
    return
  fi
  free_port && controller=$port
  free_port && sasl=$port
  free_port
  cp -r "$jars" "$dir/kafka-jars" # the unprivileged user may be unable to read the repository
  cp "$repo/scripts/kafka.sh" "$dir"
  as_server mkdir "$home"
  as_server tee "$home/crash" >/dev/null <<EOF
#!/usr/bin/env bash
KAFKA_SASL_PORT=$sasl exec '$dir/kafka.sh' '$dir/kafka-jars' '$home' $port $controller
EOF
  as_server chmod 755 "$home/crash"
  as_server "$home/crash" || { log_of "$home/log" && die "Kafka did not start"; }
  export RETRYPROOF_TEST_KAFKA="kafka://127.0.0.1:$port"
  export RETRYPROOF_TEST_KAFKA_SASL="kafka://service:secret@127.0.0.1:$sasl?sasl=PLAIN"
  export RETRYPROOF_TEST_KAFKA_CRASH=$home/crash
  log "Kafka ${jars##*-} on port $port"
}

# --- RabbitMQ ----------------------------------------------------------------

# Bypass Debian's wrapper script, which forces the system user and directories.
find_rabbitmq() {
  rabbitmq=$(ls /usr/lib/rabbitmq/bin/rabbitmq-server 2>/dev/null || command -v rabbitmq-server)
}

start_rabbitmq() {
  if ! find_rabbitmq && ! { install rabbitmq-server && find_rabbitmq; }; then
    missing RabbitMQ "install it (Debian: apt-get install rabbitmq-server; macOS: brew install rabbitmq)"
    return
  fi
  local home=$dir/rabbitmq amqp distribution epmd
  free_port && amqp=$port
  free_port && distribution=$port
  free_port && epmd=$port
  as_server mkdir "$home"
  # Otherwise Erlang starts a port mapper that listens on all interfaces and outlives the run.
  become epmd -address 127.0.0.1 -port "$epmd" >"$dir/epmd.log" 2>&1 </dev/null &
  pids+=("$!")
  as_server tee "$home/plugins" >/dev/null <<<'[].'
  as_server tee "$home/rabbitmq.conf" >/dev/null <<<"listeners.tcp.1 = 127.0.0.1:$amqp"
  as_server tee "$home/crash" >/dev/null <<EOF
#!/usr/bin/env bash
# Kills the server if it is running, restarts it on the same data and waits until it listens.
cd '$home' || exit 1
if [[ -f pid ]]; then
  kill -KILL "\$(<pid)"
  while kill -0 "\$(<pid)" 2>/dev/null; do sleep 0.1; done
fi
export HOME='$home' ERL_EPMD_ADDRESS=127.0.0.1 ERL_EPMD_PORT=$epmd RUNNING_UNDER_SYSTEMD=1 \
  RABBITMQ_NODENAME=retryproof$amqp@localhost RABBITMQ_DIST_PORT=$distribution RABBITMQ_CONF_ENV_FILE=/dev/null \
  RABBITMQ_CONFIG_FILE='$home/rabbitmq.conf' RABBITMQ_ENABLED_PLUGINS_FILE='$home/plugins' \
  RABBITMQ_MNESIA_BASE='$home/data' RABBITMQ_LOG_BASE='$home' RABBITMQ_LOGS=- \
  RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS='-kernel inet_dist_use_interface {127,0,0,1} +sbwt none +sbwtdcpu none +sbwtdio none'
setsid '$rabbitmq' >>log 2>&1 </dev/null &
echo "\$!" >pid
for ((i = 0; i < 3000; i++)); do
  if (exec 3<>/dev/tcp/127.0.0.1/$amqp) 2>/dev/null; then exit 0; fi
  kill -0 "\$(<pid)" || exit 1
  sleep 0.1
done
exit 1
EOF
  as_server chmod 755 "$home/crash"
  as_server "$home/crash" || { log_of "$home/log" && die "RabbitMQ did not start"; }
  export RETRYPROOF_TEST_RABBITMQ="amqp://guest:guest@127.0.0.1:$amqp/"
  export RETRYPROOF_TEST_RABBITMQ_CRASH=$home/crash
  log "RabbitMQ $(grep -oEm 1 'RabbitMQ [0-9.]+' "$home/log" | cut -d ' ' -f 2) on port $amqp"
}

# --- AWS ---------------------------------------------------------------------

# emulator NAME COMMAND: starts COMMAND in $dir/NAME and writes a script that kills and restarts it.
emulator() {
  local home=$dir/$1
  cat >"$home/crash" <<EOF
#!/usr/bin/env bash
cd '$home' || exit 1
if [[ -f pid ]]; then
  kill -KILL "\$(<pid)"
  while kill -0 "\$(<pid)" 2>/dev/null; do sleep 0.1; done
fi
setsid $2 >>log 2>&1 </dev/null &
echo "\$!" >pid
for ((i = 0; i < 3000; i++)); do
  if (exec 3<>/dev/tcp/127.0.0.1/$port) 2>/dev/null; then exit 0; fi
  kill -0 "\$(<pid)" || exit 1
  sleep 0.1
done
exit 1
EOF
  chmod 755 "$home/crash"
  "$home/crash" || { log_of "$home/log" && die "$1 did not start"; }
}

start_dynamodb() {
  local venv=$repo/bin/moto-$MOTO_VERSION
  if [[ ! -e $venv/ready ]]; then
    log "installing moto $MOTO_VERSION"
    if ! { python3 -m venv "$venv" || { install python3-venv && python3 -m venv --clear "$venv"; }; } >"$dir/moto.log" 2>&1 ||
      ! "$venv/bin/pip" install -q "moto[dynamodb]==$MOTO_VERSION" flask flask-cors >>"$dir/moto.log" 2>&1; then
      log_of "$dir/moto.log"
      missing "DynamoDB emulator" "moto could not be installed; it needs Python 3"
      return
    fi
    touch "$venv/ready"
  fi
  free_port
  mkdir "$dir/dynamodb"
  emulator dynamodb "'$venv/bin/python' '$repo/scripts/awslocal.py' $port journal"
  export RETRYPROOF_TEST_DYNAMODB="http://127.0.0.1:$port" RETRYPROOF_TEST_DYNAMODB_CRASH=$dir/dynamodb/crash
  log "moto $MOTO_VERSION (DynamoDB, SNS) on port $port"
}

start_sqs() {
  local jars=$repo/bin/sqs-emulator home=$dir/sqs
  if ! kafka_tools; then
    missing "SQS emulator" "it needs Java 17 and Maven"
    return
  fi
  if [[ ! -d $jars ]]; then # the rename makes the download atomic
    if ! mvn -B -ntp -f "$repo/scripts/sqs/pom.xml" dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$jars.part" >"$dir/mvn.log" 2>&1; then
      log_of "$dir/mvn.log"
      missing "SQS emulator" "its jars could not be fetched"
      return
    fi
    mv "$jars.part" "$jars"
  fi
  free_port
  mkdir "$home"
  cat >"$home/conf" <<EOF
include classpath("application.conf")
node-address { protocol = http, host = 127.0.0.1, port = $port, context-path = "" }
rest-sqs { enabled = true, bind-hostname = "127.0.0.1", bind-port = $port, sqs-limits = strict }
rest-stats.enabled = false
messages-storage { enabled = true, uri = "jdbc:h2:$home/messages;WRITE_DELAY=0" } # by default a kill loses 500 ms of writes
queues-storage { enabled = true, path = "$home/queues.conf" }
EOF
  emulator sqs "java -Xmx128m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dconfig.file=conf -cp '$jars/*' org.elasticmq.server.Main"
  export RETRYPROOF_TEST_SQS="http://127.0.0.1:$port" RETRYPROOF_TEST_SQS_CRASH=$home/crash
  log "ElasticMQ (SQS) on port $port"
}

# --- Valkey ------------------------------------------------------------------

find_valkey() {
  valkey=$(command -v valkey-server || command -v redis-server)
}

# valkey_ready PORT: succeeds if the server responds to PING.
valkey_ready() {
  local reply
  exec 3<>"/dev/tcp/127.0.0.1/$1" || return 1
  printf 'PING\r\n' >&3
  read -r -t 2 reply <&3 || reply=
  exec 3>&-
  [[ $reply == +PONG* ]]
}

start_valkey() {
  if ! find_valkey && ! { install redis-server && find_valkey; }; then
    missing Valkey "install it, or Redis (Debian: apt-get install redis-server; macOS: brew install valkey)"
    return
  fi
  local try
  for try in 1 2 3; do
    free_port
    "$valkey" --bind 127.0.0.1 --port "$port" --save '' --dir "$dir" >"$dir/valkey.log" 2>&1 </dev/null &
    pids+=("$!")
    if until_true 10 valkey_ready "$port"; then break; fi
    kill "$!" 2>/dev/null || true
    ((try < 3)) || { log_of "$dir/valkey.log" && die "$valkey did not start"; }
  done
  export RETRYPROOF_TEST_VALKEY="valkey://127.0.0.1:$port"
  log "$("$valkey" --version | cut -d' ' -f1-3) on port $port"
}

# --- etcd --------------------------------------------------------------------

# Debian's etcd is too old, and go install rejects the module because it has replace directives.
find_or_build_etcd() {
  local bin=$repo/bin/etcd-$ETCD_VERSION
  if [[ ! -x $bin/etcd ]]; then
    log "building etcd $ETCD_VERSION"
    mkdir -p "$bin" "$dir/etcd"
    if ! (cd "$dir/etcd" && export GOWORK=off && printf 'module server\n' >go.mod && go get "go.etcd.io/etcd/server/v3@$ETCD_VERSION" &&
      go build -ldflags='-s -w' -o "$bin/etcd.part" go.etcd.io/etcd/server/v3 && mv "$bin/etcd.part" "$bin/etcd") >"$dir/etcd-build.log" 2>&1; then
      log_of "$dir/etcd-build.log"
      missing etcd "it could not be built"
      return
    fi
  fi
  export RETRYPROOF_TEST_ETCD=$bin/etcd
  log "etcd $ETCD_VERSION at $bin/etcd"
}

# --- Regions -----------------------------------------------------------------

start_regions() {
  [[ -n ${RETRYPROOF_TEST_POSTGRES_16:-} ]] || find_or_install_postgres16
  local pg_bin=${RETRYPROOF_TEST_POSTGRES_16:?} clusters=() name # cleanup finds them by their pid files
  as_server mkdir "$dir/regions"
  for name in r1 r2; do
    new_primary "$dir/regions/$name"
    printf '%s\n' max_{worker_processes,logical_replication_workers}=16 wal_retrieve_retry_interval=200ms \
      >>"$dir/regions/$name/postgresql.conf"
    as_server "$pg_bin/pg_ctl" restart -D "$dir/regions/$name" -w -l "$dir/regions/$name.log" >/dev/null
    export RETRYPROOF_TEST_REGIONS+="$(pg_url "$port") "
  done
}

# --- Vitess ------------------------------------------------------------------

# build_vitess DIR: builds inside the downloaded module, which works even if it has replace directives.
build_vitess() (
  export GOWORK=off CGO_ENABLED=0 GOBIN=$1.part
  cd / && cd "$(go mod download -json "vitess.io/vitess@$VITESS_VERSION" | sed -n 's/.*"Dir": "\(.*\)",/\1/p')" &&
    "$repo/scripts/tool.sh" go install -trimpath -ldflags='-s -w' ./go/cmd/{vtgate,vttablet,vtctld,vtctldclient} && mv "$1.part" "$1"
)

start_vitess() {
  local bin=$repo/bin/vitess-$VITESS_VERSION
  [[ -n ${RETRYPROOF_TEST_ETCD:-} ]] || find_or_build_etcd
  if [[ -z ${RETRYPROOF_TEST_ETCD:-} ]] || ! conda_install mysql8 mysql-{server,client}=8.4; then
    missing Vitess "it needs etcd, and micromamba to install MySQL 8.4"
    return
  fi
  if [[ ! -d $bin ]] && log "building Vitess $VITESS_VERSION, which takes about 8 CPU minutes" &&
    ! build_vitess "$bin" >"$dir/vitess-build.log" 2>&1; then
    log_of "$dir/vitess-build.log"
    missing Vitess "it could not be built"
    return
  fi

  cp -R "$bin" "$dir/vitess-bin" # the unprivileged user may be unable to read the repository
  cp "$RETRYPROOF_TEST_ETCD" "$dir/vitess-bin/etcd"
  printf '#!/usr/bin/env bash\nexec %q %q "$@"\n' "$repo/scripts/vitess.sh" "$dir" >"$dir/vitess"
  chmod 755 "$dir/vitess"
  "$dir/vitess" up
  export RETRYPROOF_TEST_VITESS=$dir/vitess
  log "Vitess $VITESS_VERSION on MySQL 8.4 at $("$dir/vitess" address vtgate)"
}

# --- Chromium ----------------------------------------------------------------

find_chromium() {
  local name
  for name in chromium chromium-browser google-chrome "/Applications/Google Chrome.app/Contents/MacOS/Google Chrome"; do
    if chromium=$(command -v "$name"); then return 0; fi
  done
  return 1
}

find_or_install_chromium() {
  if ! find_chromium && ! { [[ -n ${CI:-} ]] && install chromium && find_chromium; }; then
    missing Chromium "install it (Debian: apt-get install chromium)"
    return
  fi
  export RETRYPROOF_TEST_CHROMIUM=$chromium
  log "Chromium at $chromium"
}

# --- tools -------------------------------------------------------------------

# Tests use curl and sqlite3 for the guides, and promtool for the alert rules.
install_tools() {
  [[ -n ${CI:-} ]] || return 0
  command -v curl >/dev/null || install curl ca-certificates || true
  command -v sqlite3 >/dev/null || install sqlite3 || true
  command -v promtool >/dev/null || install prometheus || true
  export PATH=$PATH:/usr/sbin
  command -v nft >/dev/null || install nftables || true
  command -v ip >/dev/null || install iproute2 || true
}

# The proxy's tests run Django behind nginx, and Rails.
allow_interop() {
  export RETRYPROOF_TEST_INTEROP=1 PATH=$PATH:/usr/sbin
  [[ -z ${CI:-} ]] || command -v nginx >/dev/null || install nginx-light || true
  [[ -z ${CI:-} ]] || command -v puma >/dev/null || install ruby-railties ruby-actionpack puma || true
}

# --- main --------------------------------------------------------------------

# wanted SERVICE VARIABLE: succeeds if the service was requested and is not already configured.
wanted() {
  [[ ,$only, == *,$1,* ]] || return 1
  if [[ -n ${!2:-} ]]; then
    log "$1: $2 is set, using that"
    return 1
  fi
}

run_command() {
  if [[ -t 0 ]]; then
    "$@" # keeps the terminal; Ctrl-C reaches it directly
    return
  fi
  # Use a separate process group so that cleanup can signal the command's children too.
  set -m
  "$@" <&0 &
  command_pid=$!
  set +m
  local rc=0
  wait "$command_pid" || rc=$?
  command_pid=
  return "$rc"
}

main() {
  local all=postgres,replica,postgres16,repack,pgbouncer,mysql,mysql84,nats,kafka,rabbitmq,dynamodb,sqs,valkey,stripe,etcd,chromium,interop
  local optional=patroni,vitess,regions,temporal service
  only=$all
  [[ ${1:-} == run ]] || usage
  shift
  if [[ ${1:-} == --only ]]; then
    [[ $# -ge 2 ]] || usage
    only=$2
    shift 2
  fi
  [[ ${1:-} == -- && $# -ge 2 ]] || usage
  shift
  for service in ${only//,/ }; do
    [[ ,$all,$optional, == *,$service,* ]] || die "unknown service $service; choose from $all,$optional"
  done

  trap cleanup EXIT
  trap 'exit 129' HUP
  trap 'exit 130' INT
  trap 'exit 143' TERM
  dir=$(mktemp -d "${TMPDIR:-/tmp}/retryproof-services.XXXXXX")
  mkdir "$dir/sockets"
  chmod 755 "$dir"
  ! is_root || chown -R "$(server_user)" "$dir"

  install_tools
  if wanted repack RETRYPROOF_TEST_PG_REPACK; then find_or_install_repack; fi
  if wanted postgres RETRYPROOF_TEST_POSTGRES; then start_postgres; fi
  if wanted replica RETRYPROOF_TEST_POSTGRES_REPLICA; then start_replica; fi
  if wanted postgres16 RETRYPROOF_TEST_POSTGRES_16; then find_or_install_postgres16; fi
  if wanted pgbouncer RETRYPROOF_TEST_PGBOUNCER; then start_pgbouncer; fi
  if wanted mysql RETRYPROOF_TEST_MYSQL; then start_mysql; fi
  if wanted mysql84 RETRYPROOF_TEST_MYSQL_84; then install_mysql84; fi
  if wanted nats RETRYPROOF_TEST_NATS; then start_nats; fi
  if wanted dynamodb RETRYPROOF_TEST_DYNAMODB; then start_dynamodb; fi
  if wanted sqs RETRYPROOF_TEST_SQS; then start_sqs; fi
  if wanted kafka RETRYPROOF_TEST_KAFKA; then start_kafka; fi
  if wanted rabbitmq RETRYPROOF_TEST_RABBITMQ; then start_rabbitmq; fi
  if wanted valkey RETRYPROOF_TEST_VALKEY; then start_valkey; fi
  if wanted stripe RETRYPROOF_TEST_STRIPE_MOCK; then start_stripe_mock; fi
  if wanted etcd RETRYPROOF_TEST_ETCD; then find_or_build_etcd; fi
  if wanted patroni RETRYPROOF_TEST_PATRONI; then find_or_install_patroni; fi
  if wanted regions RETRYPROOF_TEST_REGIONS; then start_regions; fi
  if wanted vitess RETRYPROOF_TEST_VITESS; then start_vitess; fi
  if wanted temporal RETRYPROOF_TEST_TEMPORAL; then start_temporal; fi
  if wanted chromium RETRYPROOF_TEST_CHROMIUM; then find_or_install_chromium; fi
  if wanted interop RETRYPROOF_TEST_INTEROP; then allow_interop; fi

  local rc=0
  run_command "$@" || rc=$?
  exit "$rc"
}

[[ ${BASH_SOURCE[0]} != "$0" ]] || main "$@" # other scripts source this file for its functions
