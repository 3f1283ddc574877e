// Hooks for a stock PocketBase. The order is committed before the mail fails.
onBootstrap((e) => {
  e.next();
  const orders = { name: "orders", listRule: "", createRule: "", fields: [{ type: "text", name: "key" }] };
  $app.save(new Collection(orders));
});

onRecordCreateRequest((e) => {
  e.record.set("key", e.requestInfo().headers.idempotency_key);
  e.next();
}, "orders");

onRecordAfterCreateSuccess((e) => {
  throw new Error("the mail server is down");
}, "orders");
