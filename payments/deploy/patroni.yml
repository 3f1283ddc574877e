# Cluster-wide Patroni settings for three members, as used by the fault suite. Add each member's
# scope, name, etcd3, restapi and postgresql sections. See
# https://github.com/retryproof/retryproof/blob/main/docs/payments/restore.md#failover.
bootstrap:
  dcs:
    # A failed leader is replaced after ttl seconds. Keep loop_wait + 2 * retry_timeout <= ttl.
    ttl: 20
    loop_wait: 2
    retry_timeout: 8

    # Acknowledge a commit only after a standby has it, and promote only that standby.
    synchronous_mode: true
    # Without a standby, stop committing instead of falling back to asynchronous replication.
    synchronous_mode_strict: true

    postgresql:
      use_pg_rewind: true
      parameters:
        # Abandoned connections count until the server detects them.
        max_connections: 500
        tcp_keepalives_idle: 5
        tcp_keepalives_interval: 2
        tcp_keepalives_count: 5
        # pg_rewind needs the WAL since the last common checkpoint.
        wal_keep_size: 1GB
  initdb:
    - encoding: UTF8
    - data-checksums
