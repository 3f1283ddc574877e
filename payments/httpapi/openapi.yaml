openapi: 3.0.3
info:
  title: retryproof payments
  version: "1"
  license: {name: Apache-2.0, url: "https://www.apache.org/licenses/LICENSE-2.0"}
  description: >
    A payment API that is safe to retry. Send one Idempotency-Key per payment or refund, and the same key with every
    retry. Amounts are integers in the card processor's minor units; see GET /currencies.
    https://github.com/retryproof/retryproof/blob/main/docs/payments/http-api.md describes each response.
servers: [{url: /}]
security: [{merchant: []}, {buyer: []}]

paths:
  /payments:
    get:
      operationId: listPayments
      summary: List the payments to a merchant, or of a buyer, oldest first
      parameters:
        - {name: order_id, in: query, description: "Merchants only. The order's payments, grouped by who created them", schema: {type: string, minLength: 1, maxLength: 200}}
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 100, default: 100}}
        - {name: cursor, in: query, description: The next_cursor of the previous page, schema: {type: string}}
      responses:
        "200": {description: One page, content: {application/json: {schema: {$ref: "#/components/schemas/Payments"}}}}
        default: {$ref: "#/components/responses/Problem"}
    post:
      operationId: pay
      summary: Charge a card, once per key
      description: >
        Each order of a buyer or merchant can have one live payment. Another key for it gets 409 state-changed until
        that payment has failed, is canceled or is fully refunded.
      parameters: [{$ref: "#/components/parameters/Key"}, {$ref: "#/components/parameters/Prefer"}, {$ref: "#/components/parameters/DeviceID"}, {$ref: "#/components/parameters/DeviceAction"}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Order"}}}}
      responses:
        "201": {$ref: "#/components/responses/Payment"}
        "202": {$ref: "#/components/responses/Pending"}
        "402": {$ref: "#/components/responses/Payment"}
        "424": {$ref: "#/components/responses/Problem"} # processor-rejected: final, and not a decline
        default: {$ref: "#/components/responses/Problem"}
      callbacks:
        event:
          https://shop.example/webhooks: # the merchant's URL in --webhooks
            post:
              summary: Receive an event of a payment, at least once and in any order
              description: >-
                Signed as in the Standard Webhooks specification.
                https://github.com/retryproof/retryproof/blob/main/docs/payments/shop.md explains the types.
              security: []
              parameters:
                - {name: webhook-id, in: header, required: true, description: The same for every copy of an event, schema: {type: string}}
                - {name: webhook-timestamp, in: header, required: true, description: Unix time of this attempt, schema: {type: integer}}
                - {name: webhook-signature, in: header, required: true, schema: {type: string}}
              requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Event"}}}}
              responses:
                2XX: {description: Acknowledged}
                "410": {description: The event is dead-lettered}
                default: {description: The event is sent again later}
  /payments/resolve:
    post:
      operationId: resolvePayment
      summary: Return the payment for an idempotency key, or void the key if it has none
      parameters: [{$ref: "#/components/parameters/Key"}]
      responses:
        "200": {$ref: "#/components/responses/Payment"}
        "202": {$ref: "#/components/responses/Pending"}
        default: {$ref: "#/components/responses/Problem"}
  /payments/{id}:
    parameters: [{$ref: "#/components/parameters/ID"}]
    get:
      operationId: showPayment
      summary: Retrieve a payment
      responses:
        "200": {$ref: "#/components/responses/Payment"}
        default: {$ref: "#/components/responses/Problem"}
  /payments/{id}/hops:
    parameters: [{$ref: "#/components/parameters/ID"}]
    get:
      operationId: showHops
      summary: Retrieve a payment's identifiers, state and counters at each hop
      responses:
        "200": {description: "Every hop, in order", content: {application/json: {schema: {$ref: "#/components/schemas/Hops"}}}}
        default: {$ref: "#/components/responses/Problem"}
  /payments/{id}/adjustments:
    parameters: [{$ref: "#/components/parameters/ID"}]
    get:
      operationId: listAdjustments
      summary: List a payment's disputes, external refunds and reversals
      responses:
        "200": {description: Oldest first, content: {application/json: {schema: {$ref: "#/components/schemas/Adjustments"}}}}
        default: {$ref: "#/components/responses/Problem"}
  /payments/{id}/refunds:
    parameters: [{$ref: "#/components/parameters/ID"}]
    get:
      operationId: listRefunds
      summary: List a payment's refunds
      responses:
        "200": {description: All refunds of the payment, content: {application/json: {schema: {$ref: "#/components/schemas/Refunds"}}}}
        default: {$ref: "#/components/responses/Problem"}
    post:
      operationId: refund
      summary: Refund part of a payment, once per key
      parameters: [{$ref: "#/components/parameters/Key"}, {$ref: "#/components/parameters/Prefer"}]
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/RefundOrder"}}}}
      responses:
        "201": {$ref: "#/components/responses/Refund"}
        "202": {$ref: "#/components/responses/PendingRefund"}
        "402": {$ref: "#/components/responses/Refund"}
        default: {$ref: "#/components/responses/Problem"}
  /payments/{id}/refunds/resolve:
    parameters: [{$ref: "#/components/parameters/ID"}]
    post:
      operationId: resolveRefund
      summary: Return the refund for an idempotency key, or void the key if it has none
      parameters: [{$ref: "#/components/parameters/Key"}]
      responses:
        "200": {$ref: "#/components/responses/Refund"}
        "202": {$ref: "#/components/responses/PendingRefund"}
        default: {$ref: "#/components/responses/Problem"}
  /payments/{id}/cancel:
    parameters: [{$ref: "#/components/parameters/ID"}]
    post:
      operationId: cancelPayment
      summary: Stop a payment that is not paid yet; idempotent without a key, and never refunds
      responses:
        "200": {description: The payment has ended and nothing was charged, content: {application/json: {schema: {$ref: "#/components/schemas/Payment"}}}}
        "202":
          description: Not stopped yet, and the payment may still succeed. Repeat the request, or poll Location
          headers: {Location: {$ref: "#/components/headers/Location"}, Retry-After: {$ref: "#/components/headers/RetryAfter"}}
          content: {application/json: {schema: {$ref: "#/components/schemas/Payment"}}}
        "409":
          description: "state-changed: the payment has succeeded and the merchant keeps the money. Fulfill the order or refund it"
          content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
        default: {$ref: "#/components/responses/Problem"}
  /devices/{device}/last-action:
    parameters: [{$ref: "#/components/parameters/Device"}]
    get:
      operationId: lastAction
      summary: Retrieve a device's last payment and counter
      responses:
        "200": {description: The last action, content: {application/json: {schema: {$ref: "#/components/schemas/LastAction"}}}}
        default: {$ref: "#/components/responses/Problem"}
  /devices/{device}/address:
    parameters: [{$ref: "#/components/parameters/Device"}]
    put:
      operationId: registerDevice
      summary: Register a device's push address
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Address"}}}}
      responses:
        "204": {description: The address was stored}
        default: {$ref: "#/components/responses/Problem"}
    delete:
      operationId: unregisterDevice
      summary: Stop notifications to a device
      responses:
        "204": {description: The address was removed}
        default: {$ref: "#/components/responses/Problem"}
  /merchants/{id}/balance:
    parameters: [{$ref: "#/components/parameters/ID"}]
    get:
      operationId: showBalance
      summary: Retrieve a merchant's balance
      parameters: [{name: currency, in: query, schema: {type: string, default: USD}}]
      responses:
        "200": {description: The balance, content: {application/json: {schema: {$ref: "#/components/schemas/Balance"}}}}
        default: {$ref: "#/components/responses/Problem"}
  /merchants/{id}/totals:
    parameters: [{$ref: "#/components/parameters/ID"}]
    get:
      operationId: showTotals
      summary: List a merchant's daily totals, in its time zone
      parameters:
        - {name: from, in: query, schema: {type: string, format: date}}
        - {name: to, in: query, schema: {type: string, format: date}}
      responses:
        "200": {description: One total per day and currency, content: {application/json: {schema: {type: object}}}}
        default: {$ref: "#/components/responses/Problem"}
  /currencies:
    get:
      operationId: listCurrencies
      summary: List the supported currencies and amount limits
      security: []
      responses:
        "200": {description: By ISO 4217 code, content: {application/json: {schema: {$ref: "#/components/schemas/Currencies"}}}}
        default: {$ref: "#/components/responses/Problem"}
  /webhooks/psp:
    post:
      operationId: receiveWebhook
      summary: Receive a signed webhook from the card processor
      security: []
      parameters: [{name: Stripe-Signature, in: header, required: true, schema: {type: string}}]
      requestBody: {required: true, content: {"*/*": {schema: {}}}}
      responses:
        "200": {description: The event was processed, content: {application/json: {schema: {type: object, properties: {result: {type: string}}}}}}
        "204": {description: The event does not belong to this installation}
        default: {$ref: "#/components/responses/Problem"}
  /healthz:
    get:
      operationId: healthy
      summary: Liveness check
      security: []
      responses:
        "200": {description: The check passed, content: {application/json: {schema: {$ref: "#/components/schemas/Status"}}}}
        default: {$ref: "#/components/responses/Problem"}
  /readyz:
    get:
      operationId: ready
      summary: Readiness check; verifies that the database is writable and that events are delivered
      parameters:
        - {name: exclude, in: query, description: "Skips the check of events, for load balancers", schema: {type: string, enum: [events]}}
      security: []
      responses:
        "200": {description: The check passed, content: {application/json: {schema: {$ref: "#/components/schemas/Status"}}}}
        default: {$ref: "#/components/responses/Problem"}

components:
  securitySchemes:
    merchant: {type: http, scheme: bearer}
    buyer: {type: http, scheme: bearer}

  parameters:
    ID: {name: id, in: path, required: true, schema: {type: string}}
    Device: {name: device, in: path, required: true, schema: {type: string, maxLength: 64}}
    Key: {name: Idempotency-Key, in: header, required: true, description: "Unique per payment or refund, and the same for every retry", schema: {type: string, minLength: 1, maxLength: 257}}
    Prefer: {name: Prefer, in: header, description: "wait=N: wait up to N seconds for a running request with this key", schema: {type: string}}
    DeviceID: {name: Device-Id, in: header, schema: {type: string, maxLength: 64}}
    DeviceAction: {name: Device-Action, in: header, schema: {type: integer, minimum: 1}}

  headers:
    Expires: {description: When the stored response expires, schema: {type: string}}
    Replayed: {description: "true: this is the stored response of an earlier request", schema: {type: string, enum: ["true"]}}
    RetryAfter: {description: Seconds to wait before retrying, schema: {type: integer}}
    Location: {description: The URL that returns the current state, schema: {type: string}}

  responses:
    Payment:
      description: The payment. Status 402 means that it was declined
      headers: {Idempotency-Key-Expires: {$ref: "#/components/headers/Expires"}, Idempotency-Replayed: {$ref: "#/components/headers/Replayed"}, Location: {$ref: "#/components/headers/Location"}}
      content: {application/json: {schema: {$ref: "#/components/schemas/Payment"}}}
    Pending:
      description: The outcome is not known yet, or the state is REQUIRES_ACTION and the buyer must complete 3-D Secure with client_secret. Retry with the same key, or poll Location
      headers: {Location: {$ref: "#/components/headers/Location"}, Retry-After: {$ref: "#/components/headers/RetryAfter"}}
      content: {application/json: {schema: {$ref: "#/components/schemas/Payment"}}}
    Refund:
      description: The refund. Status 402 means that it failed
      headers: {Idempotency-Key-Expires: {$ref: "#/components/headers/Expires"}, Idempotency-Replayed: {$ref: "#/components/headers/Replayed"}, Location: {$ref: "#/components/headers/Location"}}
      content: {application/json: {schema: {$ref: "#/components/schemas/Refund"}}}
    PendingRefund:
      description: The outcome is not known yet. Retry with the same key, or poll Location
      headers: {Location: {$ref: "#/components/headers/Location"}, Retry-After: {$ref: "#/components/headers/RetryAfter"}}
      content: {application/json: {schema: {$ref: "#/components/schemas/Refund"}}}
    Problem:
      description: "Problem details (RFC 9457) with a stable code. After any 5xx status, retry with the same key"
      headers: {Retry-After: {$ref: "#/components/headers/RetryAfter"}}
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}

  schemas:
    Order:
      type: object
      description: Needs exactly one of payment_method and confirmation_token. Processor options such as capture_method are rejected. Other members are ignored and not fingerprinted
      required: [order_id, amount, currency]
      properties:
        order_id: {type: string, minLength: 1, maxLength: 200}
        amount: {type: integer, format: int64, minimum: 1}
        currency: {type: string, pattern: "^[A-Z]{3}$"}
        payment_method: {type: string, nullable: true, minLength: 1, maxLength: 200}
        confirmation_token: {type: string, nullable: true, pattern: "^ctoken_", maxLength: 200, description: "From Stripe's Payment Element. Responses show it as payment_method"}
        buyer: {type: string, nullable: true, maxLength: 200, description: "The merchant's ID for its customer. Required with a merchant's token, and rejected with a buyer's"}
        merchant_id: {type: string, minLength: 1, maxLength: 200, description: "Required with a buyer's token, except in the demo. A merchant's token implies it"}
        customer: {type: string, nullable: true, maxLength: 200, description: "The processor's customer that owns payment_method. Only for the merchant in its metadata[merchant_id]"}
        description: {type: string, nullable: true, maxLength: 1000, description: Passed on to the processor}
        receipt_email: {type: string, nullable: true, maxLength: 200, description: Where the processor sends a receipt}
    Event:
      type: object
      required: [type, timestamp, data]
      properties:
        type:
          type: string
          enum: [payment.succeeded, payment.failed, payment.corrected, payment.reversed, payment.refunded, payment.disputed, payment.dispute_reversed, refund.failed, refund.reversed]
        timestamp: {type: string, format: date-time}
        data:
          type: object
          required: [payment_id, merchant_id, order_id, amount, currency]
          properties:
            payment_id: {type: string}
            merchant_id: {type: string}
            order_id: {type: string}
            buyer: {type: string, description: Only if the merchant created the payment}
            amount: {type: integer, format: int64, minimum: 1, description: "Of the payment, refund or dispute"}
            currency: {type: string, pattern: "^[A-Z]{3}$"}
            refund_id: {type: string, description: For a refund made through this API}
            adjustment_id: {type: string, description: "For a dispute, a dashboard refund or a reversal"}
            duplicate_of: {type: string, description: "The payment that has already paid the order. Do not fulfil the order again. Its other payments may have been refunded since, so list them before you refund one."}
            reason: {type: string, description: "For a failure, a dispute or a reversal"}
    RefundOrder:
      type: object # other members are ignored
      required: [amount]
      properties: {amount: {type: integer, format: int64, minimum: 1}}
    Payment:
      type: object
      additionalProperties: false
      required: [id, state]
      properties: {id: {type: string}, state: {type: string, enum: [PROCESSING, REQUIRES_ACTION, SUCCEEDED, FAILED, VOID]}, amount: {type: integer, format: int64},
        currency: {type: string, pattern: "^[A-Z]{3}$"}, order_id: {type: string}, merchant_id: {type: string}, payment_method: {type: string},
        buyer: {type: string}, decline_code: {type: string}, refunded: {type: integer, format: int64},
        disputed: {type: integer, format: int64}, failure_code: {type: string}, client_secret: {type: string},
        unchecked: {type: boolean, description: "The database may have lost commits, so refunded, disputed and a state that is not final may be out of date"}}
    Payments:
      type: object
      additionalProperties: false
      required: [payments]
      properties:
        payments: {type: array, items: {$ref: "#/components/schemas/Payment"}}
        next_cursor: {type: string, description: Absent on the last page}
    Refund:
      type: object
      additionalProperties: false
      required: [id, state]
      properties: {id: {type: string}, payment_id: {type: string}, state: {type: string, enum: [PROCESSING, SUCCEEDED, FAILED, VOID, REVERSED]},
        amount: {type: integer, format: int64}, currency: {type: string, pattern: "^[A-Z]{3}$"},
        failure_code: {type: string, description: "The processor's reason, such as charge_disputed or charge_already_refunded, or rejected if it gave none"}}
    Adjustments:
      type: object
      additionalProperties: false
      required: [payment_id, adjustments]
      properties: {payment_id: {type: string}, adjustments: {type: array, items: {$ref: "#/components/schemas/Adjustment"}}}
    Adjustment:
      type: object
      additionalProperties: false
      required: [id, payment_id, type, processor_id, amount, currency]
      properties: {id: {type: string}, payment_id: {type: string}, processor_id: {type: string}, refund_id: {type: string},
        type: {type: string, enum: [payment.reversed, payment.disputed, payment.dispute_reversed, refund.external, refund.reversed]},
        amount: {type: integer, format: int64, description: The signed change of the merchant's balance}, currency: {type: string},
        reason: {type: string}, source: {type: string}, created_at: {type: string, format: date-time}}
    Refunds:
      type: object
      additionalProperties: false
      required: [payment_id, refunded, refunds]
      properties: {payment_id: {type: string}, refunded: {type: integer, format: int64}, refunds: {type: array,
        items: {$ref: "#/components/schemas/Refund"}}}
    Hops:
      type: object
      additionalProperties: false
      required: [payment_id, state, hops]
      properties: {payment_id: {type: string}, state: {type: string, enum: [PROCESSING, SUCCEEDED, FAILED, VOID]}, hops: {type: array,
        items: {$ref: "#/components/schemas/Hop"}}}
    Hop:
      type: object
      additionalProperties: false
      required: [hop, id, guard, retention, counts]
      properties: {hop: {type: string}, id: {type: string}, guard: {type: string}, retention: {type: string}, state: {type: string}, counts: {type: object,
        additionalProperties: {type: integer}}, last_at: {type: string, format: date-time}, messages: {type: array,
        items: {$ref: "#/components/schemas/HopMessage"}}}
    HopMessage:
      type: object
      additionalProperties: false
      required: [device, provider, state]
      properties: {device: {type: string}, provider: {type: string}, state: {type: string}, message_id: {type: string}, replaces: {type: string}}
    LastAction:
      type: object
      additionalProperties: false
      required: [device, action, counter, accepted_at, payment]
      properties: {device: {type: string}, action: {type: integer, nullable: true}, counter: {type: integer}, accepted_at: {type: string,
        format: date-time, nullable: true}, payment: {nullable: true, allOf: [{$ref: "#/components/schemas/Payment"}]}}
    Address:
      type: object # other members are ignored
      required: [provider, address]
      properties: {provider: {type: string, enum: [apns, fcm, webpush]}, address: {type: string}}
    Balance:
      type: object
      additionalProperties: false
      required: [merchant_id, currency, balance]
      properties: {merchant_id: {type: string}, currency: {type: string, pattern: "^[A-Z]{3}$"}, balance: {type: integer, format: int64}}
    Currencies:
      type: object
      additionalProperties: false
      required: [currencies]
      properties: {currencies: {type: object, additionalProperties: {$ref: "#/components/schemas/Currency"}}}
    Currency:
      type: object
      additionalProperties: false
      required: [decimals, step, min, max]
      properties: {decimals: {type: integer}, step: {type: integer, format: int64}, min: {type: integer, format: int64}, max: {type: integer,
        format: int64}}
    Status:
      type: object
      additionalProperties: false
      required: [status]
      properties: {status: {type: string}}
    Problem:
      type: object
      additionalProperties: false
      required: [type, title, status, code]
      properties: {type: {type: string}, title: {type: string}, status: {type: integer}, detail: {type: string}, code: {type: string},
        operation: {type: string}, first_state: {type: string}, home: {type: string}, retry_after: {type: integer}}
