# deploy/retryproof.service, for scripts/installs.sh: this machine's /usr is booted with an empty /etc and /var.
# shellcheck shell=bash disable=SC2154 # the variables are those of installs.sh

prepare() {
  need systemd-nspawn systemd-container
  "$old/scripts/build.sh" "linux/$(go env GOARCH)"
  scripts/build.sh "linux/$(go env GOARCH)"
}

inside() { nsenter --all --target "$(pgrep -x systemd)" env --chdir=/mnt "$@"; }
booted() { [[ $(inside systemctl is-system-running) =~ running|degraded ]]; }

start() {
  apart
  mkdir "$dir/deploy" "$dir/dist"
  cp "$old/$binary" "$dir/dist/retryproof-linux-amd64"
  sed "s|https://api.stripe.com|$processor|; s|--push=fcm,apns|--push=emulator|" deploy/retryproof.service >"$dir/deploy/retryproof.service"
  echo "$RETRYPROOF_TEST_POSTGRES" >"$dir/store"
  echo "$RETRYPROOF_TEST_NATS" >"$dir/queue"
  env | grep ^STRIPE_ >"$dir/environment"
  systemd-nspawn --directory=/ --volatile=yes --bind="$dir:/mnt" --tmpfs=/usr/local/bin --register=no --keep-unit --console=pipe \
    --boot -- systemd.unit=basic.target systemd.firstboot=off systemd.mask=network-online.target >"$dir/boot.log" 2>&1 </dev/null &
  within 60 "systemd boots" booted
  sed -n 's/^#   //p' deploy/retryproof.service | inside bash -e # what the unit's head tells people to type
}

# For 15 s it finds no database when it starts, as after a power cut.
crash() {
  echo postgres://127.0.0.1:1/away | inside tee /etc/retryproof/store >/dev/null
  inside systemctl kill --signal=KILL retryproof
  sleep 15
  inside cp store /etc/retryproof/
}

upgrade() {
  cp "$binary" "$dir/new"
  inside install -m 0755 new /usr/local/bin/retryproof
  inside systemctl restart retryproof
}

withdraw() { inside cp tokens.json /etc/retryproof/; }
logs() { cat "$dir/boot.log" && inside journalctl --unit=retryproof --output=cat; }
