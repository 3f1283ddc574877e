// Places the orders that the test hands out, and reports what the client saw. urllib3_buyer.py does
// the same. send(method, url, headers, body) retries by itself and returns {status, body, retries}.
export async function buy(name, shop, test, send) {
  const login = async () => (await send("GET", `${shop}/login?user=${name}`, {})).body;
  let session = await login();

  async function order(item, key) {
    for (let retries = 0; ; retries++) {
      if (session.refresh) session = await login();

      const headers = { ...session.headers, "Content-Type": "application/json", "Idempotency-Key": key };
      const response = await send("POST", `${shop}/orders/`, headers, JSON.stringify({ item }));
      retries += response.retries;
      if (response.status !== 401 || !session.refresh) return { ...response, retries };
    }
  }

  async function work() {
    for (;;) {
      const item = await (await fetch(`${test}/next?client=${name}`)).text();
      if (!item) return;

      const key = crypto.randomUUID();
      for (const duplicate of [false, true]) {
        const { status, body, retries } = await order(item, key);
        const result = { client: name, item, duplicate, status, id: body?.id, retries };
        await fetch(`${test}/result`, { method: "POST", body: JSON.stringify(result) });
      }
    }
  }

  await Promise.all([work(), work()]);
}
