listen: ${PROXY}
store: sqlite:${STATE}/keys.db
admin:
  listen: ${ADMIN}
upstream:
  name: express
  url: http://127.0.0.1:${PORT}
  deadline: 2s
duplicates:
  wait: 0s # leaves recovery to the clients' retries, which arrive while the handler is still running
caller:
  forward_auth:
    url: /me
    select: $.id
routes:
  - match: POST /orders
    lookup:
      path: /orders?key={key}
      status: 201
