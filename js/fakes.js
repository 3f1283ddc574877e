// Test doubles for the clock, the server and Web Locks.

import { Client, MemoryJournal } from './retryproof.js';

export const K1 = '0192f0c4-5b7e-7c1a-9d3e-2f4b8a6c1e07';
export const request = { caller: 'u1', intent: 'pay order 42', url: 'https://shop.example/payments', body: { order_id: '42', amount: 3000 } };
export const paid = { status: 201, body: { id: 'pay_7', state: 'SUCCEEDED' } };

// A virtual clock. sleep advances it immediately, except for attempt timeouts, which fire only
// when expire is called.
class FakeClock {
  time = 0;
  sleeps = [];
  hung = 0;
  now = () => this.time;
  sleep = (ms, signal) => new Promise((resolve, reject) => {
    const end = () => { this.time += ms; resolve(); };
    const stop = () => { this.timeouts = this.timeouts.filter((t) => t !== end); reject(signal.reason); };
    if (signal?.aborted) { stop(); return; }
    signal?.addEventListener('abort', stop, { once: true });
    if (ms === 10_000) { this.timeouts.push(end); return; }
    this.sleeps.push(ms);
    this.time += ms;
    setImmediate(resolve);
  });
  timeouts = [];
  expire() { for (const t of this.timeouts.splice(0)) t(); }
}

// A scripted server. Each item is a Response, its shorthand, an Error to throw, or 'hang'.
function server(script, clock) {
  const sent = [];
  const fetch = async (url, init) => {
    sent.push({ url, key: init.headers['idempotency-key'], auth: init.headers.authorization, body: init.body, init });
    const next = script.length > 1 ? script.shift() : script[0];
    const response = typeof next === 'function' ? await next(init) : next;
    if (response === 'hang') { setImmediate(() => clock.expire()); return new Promise(() => {}); }
    if (response instanceof Error) throw response;
    if (response instanceof Response) return response;
    const { status, body, headers = {}, type = body?.code ? 'application/problem+json' : 'application/json' } = response;
    const text = typeof body === 'string' ? body : body === undefined ? '' : JSON.stringify(body);
    return new Response([204, 304].includes(status) ? null : text, { status, headers: { 'content-type': type, ...headers } });
  };
  return { fetch, sent };
}

export function setup(script, options = {}) {
  const clock = new FakeClock();
  const journal = options.journal ?? new MemoryJournal();
  const s = server(script, clock);
  const events = [];
  const client = new Client({ journal, clock, fetch: s.fetch, random: () => 0.5, locks: null, online: () => true, onEvent: (e) => events.push(e), ...options });
  return { client, clock, journal, events, sent: s.sent };
}

export const problem = (status, code, headers) => ({ status, body: { code }, headers });
export const network = () => new TypeError('fetch failed');

// The subset of the Web Locks API that the client uses.
export class FakeLocks {
  #held = new Map();
  names = [];
  async request(name, { ifAvailable, signal }, work) {
    this.names.push(name);
    if (ifAvailable && this.#held.has(name)) return work(null);
    while (this.#held.has(name)) {
      await this.#held.get(name);
      if (signal?.aborted) throw signal.reason;
    }
    const run = (async () => work({ name }))();
    this.#held.set(name, run.catch(() => {}));
    try { return await run; } finally { this.#held.delete(name); }
  }
}
