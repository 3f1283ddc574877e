version: 2
updates:
  # The modules share a workspace, so they are updated together.
  - package-ecosystem: gomod
    directories: [/, /cmd, /patterns/push/drivers, /payments, /examples, /examples/engines, /test, /bench, /store/*, /queue/*, /queue/nats/embedded, /contrib/*, /contrib/internal/rpc]
    schedule:
      interval: monthly
    groups:
      go:
        patterns: ["*"]
  - package-ecosystem: maven
    directory: /payments/flink
    schedule:
      interval: monthly
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
