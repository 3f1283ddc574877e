import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';

import { network, request, setup } from './fakes.js';
import { classifyStrict } from './retryproof.js';

// Expected outcomes for each response: when stored, when not stored, and when not stored after an
// in-doubt attempt. The Go client is tested against the same file.
const cases = JSON.parse(readFileSync(new URL('disposition.cases.json', import.meta.url), 'utf8'));
const marks = [{ 'idempotency-replayed': 'true' }, { 'idempotency-key-expires': 'Wed, 04 Mar 2026 05:06:07 GMT' }, { 'idempotent-replayed': 'true' }];

// The body is passed as bytes so that Response does not add a content type.
const response = ({ status, type, headers, body = '' }, mark = {}) => (status === undefined ? network()
  : new Response([204, 304].includes(status) ? null : new TextEncoder().encode(body), { status, headers: { ...(type && { 'content-type': type }), ...headers, ...mark } }));

async function outcome(script, options) {
  const { client } = setup(script, { maxAttempts: script.length, ...options });
  return client.send(request);
}

test('classification matches the cases shared with the Go client', async () => {
  assert.ok(cases.length > 50);
  for (const c of cases) {
    const clean = await outcome([response(c)]);
    assert.equal(clean.outcome, c.clean, c.name);
    if (c.clean === 'pending') assert.equal(clean.entry.inDoubt > 0, c.leavesDoubt, `${c.name}: inDoubt`);
    assert.equal((await outcome([network(), response(c)])).outcome, c.doubt, `${c.name} after a lost send`);
    assert.equal((await outcome([response(c)], { classify: classifyStrict })).outcome, c.strict ?? c.clean, `${c.name} strictly`);
    for (const mark of c.status ? marks : []) {
      for (const options of [{}, { classify: classifyStrict }]) {
        assert.equal((await outcome([network(), response(c, mark)], options)).outcome, c.marked, `${c.name} with ${Object.keys(mark)}`);
      }
    }
  }
});

test('a redirect is not followed and keeps the key', async () => {
  const opaque = Object.defineProperties(new Response(), { type: { value: 'opaqueredirect' }, status: { value: 0 } }); // what a browser shows
  for (const redirect of [opaque, new Response(null, { status: 302, headers: { location: '/login' } })]) {
    const { client, sent } = setup([redirect, { status: 201, body: { state: 'SUCCEEDED' } }], { maxAttempts: 1 });
    const got = await client.send(request);
    assert.deepEqual([got.outcome, got.reason, got.entry.inDoubt], ['pending', 'redirect', 1]);
    assert.equal(sent[0].init.redirect, 'manual');
    assert.deepEqual([(await client.send(request)).outcome, sent[1].key], ['done', sent[0].key]);
  }
});

test('after a lost response, only a stored 402 releases the key', async () => {
  const quota = { status: 402, body: 'your quota is used up', type: 'text/plain' };
  const own = { status: 402, body: { state: 'FAILED' }, headers: { 'idempotency-replayed': 'true' } };
  const { client, sent } = setup([{ status: 504 }, quota, own, { status: 201, body: {} }], { maxAttempts: 2 });
  assert.equal((await client.send(request)).outcome, 'pending');
  assert.equal((await client.send(request)).outcome, 'declined');
  assert.equal((await client.send(request)).outcome, 'done');
  const keys = sent.map((s) => s.key);
  assert.equal(new Set(keys.slice(0, 3)).size, 1);
  assert.notEqual(keys[3], keys[0]);
});

test('a stored 4xx is a decline even after a lost response', async () => {
  for (const status of [404, 409, 410, 422]) {
    const { client, sent } = setup([network(), { status, body: { state: 'FAILED', reason: 'no funds' }, headers: { 'idempotency-replayed': 'true' } }]);
    const got = await client.send(request);
    assert.deepEqual([got.outcome, got.body.reason, sent.length], ['declined', 'no funds', 2], String(status));
  }
});
