# Any JSON API that can be asked what it has
url: http://127.0.0.1:3000/orders
body: '{"item":"{unique}","quantity":1}'
count: /orders
select: $.orders[*]
