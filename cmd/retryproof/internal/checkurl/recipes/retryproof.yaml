# retryproof-payments serve, with its demo buyers
url: http://127.0.0.1:8080/payments
headers:
  Authorization: Bearer demo-u1
body: '{"order_id":"{unique}","amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":"m1"}'
other_caller:
  Authorization: Bearer demo-u2
