# Any JSON API with a list endpoint
url: http://127.0.0.1:3000/orders
body: '{"item":"{unique}","quantity":1}'
count: /orders
select: $.orders[*]
