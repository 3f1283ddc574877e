name: Bug report
description: Something does not work as documented.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: |
        If a request took effect twice, or one caller saw another's data, report it privately on the Security tab instead.
        Remove idempotency keys, tokens and personal data from whatever you paste.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: Include the complete error message, and the operation's state and history if the console shows them.
    validations:
      required: true
  - type: textarea
    id: reproduction
    attributes:
      label: How can we reproduce it?
      description: A failing test or a short program is best. Mention any crash, deploy, failover or restore that came before.
    validations:
      required: true
  - type: textarea
    id: versions
    attributes:
      label: Versions
      description: The output of `go version` and `go list -m github.com/retryproof/retryproof/...`, and the versions of your database and broker.
      render: text
    validations:
      required: true
  - type: textarea
    id: logs
    attributes:
      label: Configuration and logs
      render: text
