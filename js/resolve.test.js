import assert from 'node:assert/strict';
import { test } from 'node:test';

import { FakeLocks, network, paid, problem, request, setup } from './fakes.js';
import { MemoryJournal, NotSentError, RetryproofError, classifyResolve } from './retryproof.js';

const statusUrl = () => 'https://shop.example/payments/resolve';
const voided = { status: 200, body: { id: 'pay_7', state: 'VOID' } };
const tick = () => new Promise(setImmediate);

// A client with one intent whose only send was lost.
async function setupInDoubt(script, options = {}) {
  const s = setup([network(), ...script], { resolveUrl: statusUrl, maxAttempts: 1, ...options });
  const { key } = await s.client.send(request);
  return { ...s, key };
}

test('resolve voids an unseen key, and the next send uses a new one', async () => {
  const { client, sent, key } = await setupInDoubt([voided, paid]);
  const got = await client.resolve(key);
  assert.equal(got.outcome, 'void');
  assert.equal(got.entry.slot, undefined);
  const next = await client.send(request);
  assert.equal(next.outcome, 'done');
  assert.notEqual(next.key, key);
  assert.equal((await client.resolve(key)).outcome, 'void', 'a settled result comes from the journal');
  assert.equal(sent.length, 3);
});

test('resolve posts the key without a body and does not count as an attempt', async () => {
  const { client, sent, key, events } = await setupInDoubt([{ status: 202, body: { state: 'PROCESSING' }, headers: { location: '/payments/pay_7' } }], {
    authorize: (entry) => ({ Authorization: `Bearer ${entry.caller}` }),
  });
  const got = await client.resolve(key);
  assert.deepEqual([got.outcome, got.reason, got.location], ['pending', 'status 202', '/payments/pay_7']);
  assert.deepEqual([got.entry.attempts, got.entry.inDoubt], [1, 1]);
  const check = sent.at(-1);
  assert.deepEqual([check.url, check.init.method, check.key, check.body, check.auth], [statusUrl(), 'POST', key, undefined, 'Bearer u1']);
  assert.deepEqual(events.slice(-3).map((e) => e.type), ['resolving', 'response', 'paused']);
});

test('resolve settles an intent only on a final state', async () => {
  const cases = [
    [{ status: 200, body: { state: 'SUCCEEDED' } }, 'done'],
    [{ status: 200, body: { state: 'FAILED' } }, 'declined'],
    [voided, 'void'],
    [problem(409, 'void'), 'void'],
    [problem(409, 'in-progress', { 'retry-after': '1' }), 'pending'],
    [problem(409, 'something-new'), 'pending'],
    [{ status: 202, body: { state: 'SUCCEEDED' } }, 'pending'],
    [{ status: 200, body: { state: 'PROCESSING' } }, 'pending'],
    [{ status: 200, body: { state: 'REQUIRES_ACTION' } }, 'pending'],
    [{ status: 200, body: {} }, 'pending'],
    [{ status: 204 }, 'pending'],
    [{ status: 200, body: '<h1>Welcome to our hotel</h1>', type: 'text/html' }, 'pending'],
    [{ status: 200, body: '{"state":"VOID"', type: 'application/json' }, 'pending'],
    [{ status: 303, body: { state: 'VOID' } }, 'pending'],
    [problem(401, 'unauthorized'), 'pending'],
    [problem(403, 'forbidden'), 'pending'],
    [problem(404, 'not-found'), 'pending'],
    [problem(400, 'key-malformed'), 'pending'],
    [problem(402, 'declined'), 'pending'],
    [problem(503, 'unavailable'), 'pending'],
    ['hang', 'pending'],
    [network(), 'pending'],
    [new NotSentError(), 'pending'],
  ];
  for (const [response, want] of cases) {
    const { client, key } = await setupInDoubt([response], { maxAttempts: 1 });
    const got = await client.resolve(key);
    assert.equal(got.outcome, want, JSON.stringify(response));
    assert.equal(got.entry.inDoubt, 1, 'a status check does not clear in-doubt attempts');
    assert.equal((await client.pending()).length, want === 'pending' ? 1 : 0);
  }
});

test('resolve retries until the response is final', async () => {
  const { client, key, sent, clock } = await setupInDoubt([problem(409, 'in-progress', { 'retry-after': '2' }), problem(503, 'unavailable'), { status: 200, body: { state: 'SUCCEEDED' } }]);
  assert.equal((await client.resolve(key, { maxAttempts: 5 })).outcome, 'done');
  assert.deepEqual(sent.map((s) => s.key), Array(4).fill(key));
  assert.deepEqual(clock.sleeps, [2250, 500]);
});

test('resolve stops on a 4xx and refreshes credentials once on a 401', async () => {
  const stopped = await setupInDoubt([problem(404, 'not-found')]);
  assert.equal((await stopped.client.resolve(stopped.key, { maxAttempts: 5 })).reason, 'not-found');
  assert.equal(stopped.sent.length, 2);
  const calls = [];
  const again = await setupInDoubt([problem(401, 'unauthorized'), voided], { authorize: (_, s) => { calls.push(s.rejected); return {}; } });
  assert.equal((await again.client.resolve(again.key, { maxAttempts: 5 })).outcome, 'void');
  assert.deepEqual(calls, [false, false, true]);
});

test('resolve throws no-resolve-url without a URL', async () => {
  const { client, key, sent } = await setupInDoubt([voided], { resolveUrl: undefined });
  for (const resolveUrl of [undefined, () => '', 'https://shop.example/payments/resolve']) {
    await assert.rejects(client.resolve(key, { resolveUrl }), (e) => e instanceof RetryproofError && e.code === 'no-resolve-url' && e.outcome === 'unknown');
  }
  assert.equal(sent.length, 1);
  assert.equal((await client.resolve(key, { resolveUrl: (entry) => `${entry.url}/resolve` })).outcome, 'void');
  assert.equal(sent.at(-1).url, statusUrl());
  await assert.rejects(client.resolve('missing', { resolveUrl: statusUrl }), { code: 'not-journaled' });
});

for (const [where, locks] of [['in one tab', null], ['in another tab', new FakeLocks()]]) {
  test(`resolve waits for a send in progress ${where}`, async () => {
    const journal = new MemoryJournal();
    let respond;
    const sender = setup([() => new Promise((resolve) => { respond = () => resolve(network()); })], { journal, locks, maxAttempts: 1, resolveUrl: statusUrl });
    const checker = locks ? setup([voided], { journal, locks, resolveUrl: statusUrl }) : sender;
    const sending = sender.client.send(request);
    while (!respond) await tick();
    const [{ key }] = await journal.list();
    const checks = [checker.client.resolve(key), checker.client.resolve(key)];
    for (let i = 0; i < 5; i++) await tick();
    assert.equal(sender.sent.length, 1);
    assert.ok(!locks || checker.sent.length === 0);
    const first = respond;
    respond = undefined;
    first();
    assert.equal((await sending).outcome, 'pending');
    if (!locks) {
      while (!respond) await tick();
      assert.equal(sender.sent[1].url, statusUrl());
      respond();
    }
    const got = await Promise.all(checks);
    assert.deepEqual(got.map((r) => r.outcome), Array(2).fill(locks ? 'void' : 'pending'));
    assert.equal(checker.sent.filter((s) => s.url === statusUrl()).length, 1, 'concurrent status checks share one request');
  });
}

test('send waits for resolve and does not use a voided key', async () => {
  let respond;
  const { client, sent, key } = await setupInDoubt([() => new Promise((resolve) => { respond = () => resolve(voided); })]);
  const check = client.resolve(key);
  while (!respond) await tick();
  const tap = client.send(request);
  for (let i = 0; i < 5; i++) await tick();
  respond();
  assert.deepEqual([(await check).outcome, (await tap).outcome], ['void', 'void']);
  assert.equal(sent.length, 2);
});

test('a late response cannot change the state that resolve recorded', async () => {
  let late;
  const { client, journal } = setup([() => new Promise((resolve) => { late = () => resolve(problem(409, 'void')); }), voided], { resolveUrl: statusUrl, maxAttempts: 1 });
  const sending = client.send(request, { exclusive: false });
  while (!late) await tick();
  const [{ key }] = await journal.list();
  assert.equal((await client.resolve(key)).outcome, 'void');
  late();
  assert.equal((await sending).outcome, 'void');
});

test('aborting resolve leaves the intent pending', async () => {
  const stop = new AbortController();
  const { client, key, journal } = await setupInDoubt([() => { stop.abort(new Error('the user left')); return new Promise(() => {}); }]);
  await assert.rejects(client.resolve(key, { signal: stop.signal }), /the user left/);
  assert.equal((await journal.get(key)).state, 'pending');
});

test('resolve returns its result even if the journal write fails', async () => {
  const { client, key, journal, events } = await setupInDoubt([voided, problem(409, 'void')]);
  const update = journal.update.bind(journal);
  journal.update = () => { throw new Error('disk full'); };
  assert.equal((await client.resolve(key)).outcome, 'void');
  assert.ok(events.some((e) => e.type === 'journal-failed'));
  journal.update = update;
  assert.equal((await client.send(request)).outcome, 'void', 'the server reports the void again');
});

test('a custom classifyResolve cannot reject an intent', async () => {
  const { client, key } = await setupInDoubt([problem(404, 'x')], { online: () => true, classifyResolve: () => ({ disposition: 'rejected', then: 'stop' }) });
  assert.equal((await client.resolve(key)).outcome, 'pending');
  assert.deepEqual(classifyResolve({ status: 0 }), { disposition: 'keep', then: 'retry' });
});

test("a route's own status check repeats the method and headers of the request", async () => {
  const { client, sent } = setup([network(), voided], { resolveUrl: (entry) => `${entry.url}?idempotency=resolve`, maxAttempts: 1 });
  const { key } = await client.send({ ...request, method: 'PUT', headers: { 'X-Tenant': 'a' } });
  assert.equal((await client.resolve(key)).outcome, 'void');
  assert.equal(sent[1].init.method, 'PUT');
  assert.equal(new Headers(sent[1].init.headers).get('X-Tenant'), 'a');
  assert.equal(sent[1].body, undefined);
});
