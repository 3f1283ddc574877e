import assert from 'node:assert/strict';
import { test } from 'node:test';

import { K1, paid, request, setup } from './fakes.js';

const regions = ['https://shop.example', 'https://eu.shop.example/api'];
const home = 'https://eu.shop.example/api/payments';
const elsewhere = (to) => ({ status: 409, body: { code: 'other-region', home: to } });
const moved = (to) => new Response(null, { status: 307, headers: { location: to } });
const authorize = () => ({ authorization: 'Bearer u1' });

test('redirects to configured regions are followed with the key and credentials', async () => {
  for (const response of [elsewhere, moved]) {
    const { client, sent, events } = setup([response(home), { ...paid, headers: { 'retryproof-region': 'EU' } }], { regions, authorize, maxAttempts: 1 });
    const got = await client.send({ ...request, key: K1 });
    assert.deepEqual([got.outcome, sent.map((s) => [s.url, s.key, s.auth, s.body])], ['done',
      [request.url, home].map((url) => [url, K1, 'Bearer u1', JSON.stringify(request.body)])]);
    assert.equal(events.find((e) => e.type === 'response').region, 'EU');

    for (const stranger of ['https://evil.example/api/payments', 'http://eu.shop.example/api/payments', 'https://eu.shop.example/apis', '/payments', '', 7]) {
      const { client: wary, sent: once } = setup([response(stranger), paid], { regions, authorize, maxAttempts: 1 });
      assert.deepEqual([(await wary.send(request)).outcome, once.length], ['pending', 1], String(stranger));
    }
  }
  assert.throws(() => setup([], { regions: ['http://eu.shop.example'] }), RangeError);
});

test('a redirect loop between regions stops after one hop', async () => {
  const { client, sent } = setup([elsewhere(home)], { regions, maxAttempts: 2 });
  assert.deepEqual([(await client.send(request)).outcome, sent.length], ['pending', 4]);
});
