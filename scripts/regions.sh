#!/usr/bin/env bash
# Tests failover between two local regions. It repeatedly kills the active region, promotes the
# other and rejoins the first as a standby. Every payment must end with exactly one charge, one
# credit and one notification.
#
#   scripts/regions.sh [--sync | --planned] [FLAG]...
#
# Each region runs PostgreSQL, a queue and retryproof; the card and push providers are shared.
# The link adds 20 ms of latency and 1 s of replication lag, so each failover loses the latest
# commits. No commit may be lost with --sync (synchronous replication) or --planned (graceful
# shutdown). Other flags are passed to cmd/retryproof/kill9: --kills 4 --buyers 200 --seed 7.
#
# shellcheck disable=SC2034 # some variables are read by services.sh
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=scripts/services.sh
source scripts/services.sh
readonly TOXIPROXY_VERSION=v2.12.0
declare -A pg link api # ports per region: PostgreSQL, its cross-region proxy, retryproof

# connect: starts the cross-region proxy with no added latency.
connect() {
  local r
  for r in "${!pg[@]}"; do
    printf '{"name":"%s","listen":"127.0.0.1:%s","upstream":"127.0.0.1:%s","enabled":true}\n' "$r" "${link[$r]}" "${pg[$r]}"
  done | paste -sd, | sed 's/.*/[&]/' >"$dir/link.json"
  "$toxiproxy" -host 127.0.0.1 -port "$control" -config "$dir/link.json" >"$dir/link.log" 2>&1 </dev/null &
  echo "$!" >"$dir/link/pid"
  disown
  until_true 10 curl -sf "http://127.0.0.1:$control/proxies/r1" || die "toxiproxy is not responding"
}

# disconnect: kills the proxy, dropping data in flight.
disconnect() { kill -KILL "$(<"$dir/link/pid")"; }

# replicate REGION: waits for REGION's standby to stream, then adds latency to the link.
replicate() {
  local r
  until_true 60 pg_true "${pg[$1]}" "exists(select from pg_stat_replication where state = 'streaming')" || die "the standby is not streaming"
  for r in r1 r2; do
    curl -sf "http://127.0.0.1:$control/proxies/$r/toxics" -d '{"type":"latency","stream":"upstream","attributes":{"latency":20}}'
    curl -sf "http://127.0.0.1:$control/proxies/$r/toxics" -d "{\"type\":\"latency\",\"stream\":\"downstream\",\"attributes\":{\"latency\":$((20 + lag))}}"
  done >/dev/null
  if ((lag == 0)); then
    as_server "$pg_bin/psql" -qX "$(pg_url "${pg[$1]}")" -c "alter system set synchronous_standby_names = '*'" -c "select pg_reload_conf()" >/dev/null
  fi
}

# serve NAME PORT FLAG...: starts a retryproof instance.
serve() {
  "$dir/retryproof" serve --listen "127.0.0.1:$2" --data "$dir/$1/retryproof" --log-level error "${@:3}" >>"$dir/$1/log" 2>&1 </dev/null &
  echo "$!" >"$dir/$1/pid"
  disown
}

start_region() {
  serve "$1" "${api[$1]}" --psp "http://127.0.0.1:$outside" --push "http://127.0.0.1:$outside/outside/push" \
    --store "postgres://retryproof@127.0.0.1:${pg[r1]},127.0.0.1:${pg[r2]}/retryproof?sslmode=disable"
}

# stop_region REGION: kills its processes, or stops them gracefully with --planned.
stop_region() {
  local served=$dir/$1/pid server=$dir/$1/data/postmaster.pid
  if ((planned)); then
    kill "$(<"$served")"
    while kill -0 "$(<"$served")" 2>/dev/null; do sleep 0.1; done
    as_server "$pg_bin/pg_ctl" stop -D "$dir/$1/data" -m fast >/dev/null
  elif [[ -f $served ]]; then
    # shellcheck disable=SC2046 # one argument per PID
    kill -KILL "$(<"$served")" $(head -n 1 "$server") $(pgrep -P "$(head -n 1 "$server")") || true # some may have exited
    rm "$server"
  fi
  rm -f "$served"
}

# lose_region: fails over from the active region. kill9 calls it as the crash command.
lose_region() {
  local old new
  old=$(<"$dir/active")
  if [[ $old == r1 ]]; then new=r2; else new=r1; fi
  if ((!planned)); then
    disconnect
    stop_region "$old"
  fi
  FENCE="'$dir/region' stop_region $old" START="'$dir/region' start_region $new" RETRYPROOF=$dir/retryproof \
    scripts/failover.sh promote "$(pg_url "${pg[$new]}")" "http://127.0.0.1:${api[$new]}"
  echo "$new" >"$dir/active"
  ((!planned)) || disconnect
  connect
  cp scripts/failover.sh "$dir"
  (PATH=$pg_bin:$PATH && as_server "$dir/failover.sh" rejoin "$dir/$old/data" "$(pg_url "${link[$new]}")")
  pg_start "$dir/$old/data" "${pg[$old]}" || { log_of "$dir/$old/data.log" && die "the old primary did not start"; }
  replicate "$new"
}

main() {
  local r
  lag=1000 planned=0
  case ${1:-} in
  --sync) lag=0 && set -- --lossless "${@:2}" ;;
  --planned) planned=1 && set -- --lossless "${@:2}" ;;
  esac
  trap cleanup EXIT
  trap 'exit 130' INT
  trap 'exit 143' TERM
  dir=$(mktemp -d "${TMPDIR:-/tmp}/retryproof-regions.XXXXXX")
  chmod 755 "$dir"
  mkdir "$dir/sockets" "$dir/link" "$dir/outside" "$dir/r1" "$dir/r2"
  ! is_root || chown -R "$(server_user)" "$dir"
  find_postgres || { install postgresql && find_postgres; } || die "PostgreSQL is missing"
  toxiproxy=$repo/bin/toxiproxy-$TOXIPROXY_VERSION/server
  [[ -x $toxiproxy ]] || (cd / && GOBIN=$(dirname "$toxiproxy") go install "github.com/Shopify/toxiproxy/v2/cmd/server@$TOXIPROXY_VERSION")
  go build -o "$dir/retryproof" ./cmd/retryproof
  go build -o "$dir/kill9" ./cmd/retryproof/kill9

  free_port && control=$port
  free_port && outside=$port
  for r in r1 r2; do
    free_port && link[$r]=$port
    free_port && api[$r]=$port
  done
  new_primary "$dir/r1/data" && pg[r1]=$port
  connect
  new_standby "$dir/r2/data" "${link[r1]}" && pg[r2]=$port
  disconnect
  connect
  replicate r1
  echo r1 >"$dir/active"
  export STRIPE_API_KEY=sk_test_regions STRIPE_WEBHOOK_SECRET=whsec_regions RETRYPROOF_OPERATOR_TOKEN=demo-operator
  serve outside "$outside"
  start_region r1
  cat >"$dir/region" <<EOF
#!/usr/bin/env bash
source '$repo/scripts/regions.sh'
$(declare -p pg link api lag planned control outside toxiproxy pg_bin dir)
"\${@:-lose_region}"
EOF
  chmod 755 "$dir/region"
  "$dir/kill9" --binary "$dir/retryproof" --servers "127.0.0.1:${api[r1]},127.0.0.1:${api[r2]}" --outside "127.0.0.1:$outside" --crash "$dir/region" \
    --store "postgres://retryproof@127.0.0.1:${pg[r1]},127.0.0.1:${pg[r2]}/retryproof?sslmode=disable" --buyers 200 --think 15s --min-life 3s --max-life 8s "$@"
}

[[ ${BASH_SOURCE[0]} != "$0" ]] || main "$@"
