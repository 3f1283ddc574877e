listen: ${PROXY}
store: sqlite:${STATE}/keys.db
admin:
  listen: ${ADMIN}
upstream:
  name: django
  url: http://127.0.0.1:${PORT}
  deadline: 2s
caller:
  forward_auth:
    url: /me
    select: $.id
routes:
  - match: POST /orders/
    lookup:
      path: /orders/?key={key}
      select: $.orders[*]
      status: 201
