listen: ${PROXY}
store: sqlite:${STATE}/keys.db
admin:
  listen: ${ADMIN}
upstream:
  name: fastapi
  url: http://127.0.0.1:${PORT}
  deadline: 2s
caller:
  jwt:
    jwks_url: http://127.0.0.1:${PORT}/jwks
    issuer: shop
    audience: api
routes:
  - match: POST /orders/
    lookup:
      path: /orders/by-key/{key}
      status: 201
