# Two regions, with the primary database in r1 and a standby in r2. From the repository root:
#
#   scripts/build.sh --image retryproof && docker compose -f payments/deploy/compose-regions.yml up --detach
#   curl -i http://127.0.0.1:8081/payments -H 'Authorization: Bearer ann-has-this-token' -H 'Idempotency-Key: order-42' \
#     -d '{"order_id":"42","amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":"m1"}'
#
# Kill r1, promote the standby, and retry on 127.0.0.1:8082. The retry returns the same payment.
#
#   docker compose -f payments/deploy/compose-regions.yml kill r1 r1-postgres
#   docker compose -f payments/deploy/compose-regions.yml exec r2-postgres pg_ctl promote
#
# Both serve every merchant. They could forward to a home Region only if their URLs used https.
# See https://github.com/retryproof/retryproof/blob/main/docs/payments/regions.md, and
# https://github.com/retryproof/retryproof/blob/main/docs/payments/restore.md#failover for automatic failover.
# No real card is charged.
name: retryproof-regions # keeps its volumes apart from those of the other files

services:
  processor:
    image: retryproof
    command: [serve, --listen=0.0.0.0:8080, --data=/data, --tokens=/tokens/buyers.json, --operators=/tokens/operators.json, --psp=emulator, --push=emulator]
    environment: &keys {STRIPE_API_KEY: sk_test_regions, STRIPE_WEBHOOK_SECRET: whsec_regions}
    volumes: ["processor:/data", "./tokens:/tokens:ro,z"]
    read_only: true

  r1-postgres:
    image: postgres:17
    environment: {POSTGRES_USER: retryproof, POSTGRES_PASSWORD: retryproof, POSTGRES_INITDB_ARGS: --data-checksums}
    configs: [{source: replication, target: /docker-entrypoint-initdb.d/replication.sh}]
    volumes: ["r1-database:/var/lib/postgresql/data"]
    healthcheck: &healthcheck {test: ["CMD", "pg_isready", "--host=127.0.0.1", "--username=retryproof"], interval: 1s, retries: 60}

  r2-postgres:
    image: postgres:17
    user: postgres
    entrypoint: [bash, -c]
    command:
      - |
        [[ -f $$PGDATA/PG_VERSION ]] || pg_basebackup --pgdata "$$PGDATA" --write-recovery-conf --create-slot --slot standby \
          --dbname postgres://retryproof:retryproof@r1-postgres/retryproof || exit
        chmod 700 "$$PGDATA"
        exec postgres
    volumes: ["r2-database:/var/lib/postgresql/data"]
    healthcheck: *healthcheck
    depends_on: {r1-postgres: {condition: service_healthy}}

  # These run once, to create the tables and list the Regions in the database.
  migrate: &setup
    image: retryproof
    command: [migrate, up]
    environment: &store {RETRYPROOF_STORE: "postgres://retryproof:retryproof@r1-postgres,r2-postgres/retryproof"}
    read_only: true
    depends_on: {r1-postgres: {condition: service_healthy}}

  add-r1:
    <<: *setup
    command: [regions, add, r1, "https://r1.example"]
    depends_on: {migrate: {condition: service_completed_successfully}}

  add-r2:
    <<: *setup
    command: [regions, add, r2, "https://r2.example"]
    depends_on: {add-r1: {condition: service_completed_successfully}}

  r1: &region
    image: retryproof
    command: [serve, --region=r1, --listen=0.0.0.0:8080, --data=/data, --tokens=/tokens/buyers.json, --operators=/tokens/operators.json, "--psp=http://processor:8080", --push=emulator]
    environment:
      <<: [*keys, *store]
    volumes: ["r1:/data", "./tokens:/tokens:ro,z"]
    ports: ["127.0.0.1:8081:8080"]
    read_only: true
    restart: on-failure
    depends_on: {add-r2: {condition: service_completed_successfully}, processor: {condition: service_started}}

  r2:
    <<: *region
    command: [serve, --region=r2, --listen=0.0.0.0:8080, --data=/data, --tokens=/tokens/buyers.json, --operators=/tokens/operators.json, "--psp=http://processor:8080", --push=emulator]
    volumes: ["r2:/data", "./tokens:/tokens:ro,z"]
    ports: ["127.0.0.1:8082:8080"]

configs:
  replication:
    content: |
      echo 'host replication all all scram-sha-256' >>"$$PGDATA/pg_hba.conf"

volumes:
  processor:
  r1-database:
  r2-database:
  r1:
  r2:
