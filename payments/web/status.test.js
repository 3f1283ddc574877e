import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';

import { present, RUNNING } from './static/status.js';

// The states come from the client's own declaration, so a new one fails here until it has a message.
const declarations = readFileSync(new URL('../../js/retryproof.d.ts', import.meta.url), 'utf8');
const STATES = /export type State = (.*);/.exec(declarations)[1].match(/\w+/g);

const form = { buyer: 'u1', order: '42', payee: 'm1', amount: 3000 };
const payment = { id: 'pay_1', amount: 3000 };

const entryIn = (state, more) => state && {
  key: 'k1', url: '/payments', state, attempts: 1, inDoubt: state === 'pending' ? 1 : 0, updatedAt: 1,
  body: '{"amount":3000,"merchant_id":"m1"}', response: state === 'pending' ? undefined : { status: 201, body: payment }, ...more,
};
const refundIn = (state) => entryIn(state, {
  key: 'k2', url: '/payments/pay_1/refunds', response: { status: 201, body: { id: 'ref_1', amount: 3000 } },
});
const resultOf = (entry, reason) => ({ ...entry.response, key: entry.key, outcome: entry.state, attempts: entry.attempts, entry, reason });
const show = (state) => present({ form, server: { payment, refunds: [] }, order: {}, ...state });

const PAYMENTS = {
  none: /^Tap Pay/, pending: /may have been paid/, done: /^Paid \$30\.00/, declined: /^Declined/, void: /voided/, rejected: /rejected the request/,
};
const REFUNDS = {
  pending: /refund may have succeeded/, done: /^Refunded \$30\.00/, declined: /declined the refund/, void: /rejected the refund/, rejected: /rejected the refund/,
};
const ORDERS = [
  { name: 'none', want: PAYMENTS.none },
  ...STATES.map((state) => ({ name: state, entry: entryIn(state), want: PAYMENTS[state] })),
  ...STATES.map((state) => ({
    name: `refund ${state}`, entry: entryIn('done'), back: refundIn(state), want: REFUNDS[state],
    server: { payment, refunds: [{ id: 'ref_1', state: 'SUCCEEDED' }] },
  })),
];

test('every state of an order has one message with every state of a request', () => {
  for (const { name, want, ...state } of ORDERS) {
    assert.ok(want, `the state "${name}" needs a message`);
    const newest = state.back ?? state.entry;
    const earlier = (outcome, reason) => resultOf(entryIn(outcome, { key: 'k0' }), reason);

    for (const [request, action, line] of [
      ['none', undefined, want],
      ...Object.keys(RUNNING).map((kind) => [`${kind} in flight`, { kind, running: true }, /…$/]),
      ['ended', { kind: 'pay', results: newest ? [resultOf(newest, 'network')] : [] }, want],
      ['invalid, and since corrected', { kind: 'invalid' }, want],
      ['not journaled', { kind: 'pay', error: { code: 'journal' }, endedAt: 2 }, /nothing was sent/],
      ['rejected under an earlier key', { kind: 'pay', results: [earlier('rejected')] }, want],
      ['unreachable under an earlier key', { kind: 'pay', results: [earlier('pending', 'network')] }, want],
      ['unreachable, and since settled', { kind: 'pay', results: [resultOf({ ...entryIn('pending'), attempts: 0 }, 'offline')] }, want],
    ]) {
      const { line: got, buttons } = show({ ...state, action: action && { form, ...action } });
      assert.match(got, line, `${name}, ${request}`);
      assert.doesNotMatch(got, /undefined|null|\[object/, `${name}, ${request}`);
      assert.equal(buttons.tap.disabled, state.entry?.state === 'done', `${name}, ${request}`);
      assert.equal(buttons.check.hidden, state.entry?.state !== 'pending', `${name}, ${request}`);

      // An action for another order or buyer leaves no trace.
      for (const other of [{ order: '43' }, { buyer: 'u2' }]) {
        assert.deepEqual(show({ ...state, action: { ...action, form: { ...form, ...other }, late: {} } }), show(state), `${name}, ${request}`);
      }
    }
  }
});

test('a returned refund is missing only until another replaces it', () => {
  const returned = { id: 'ref_1', amount: 3000, state: 'REVERSED' };
  for (const [refunded, state, want] of [[0, 'FAILED', /not received/], [3000, 'PROCESSING', /is pending/], [3000, 'SUCCEEDED', /paid back \$30\.00/], [1000, 'SUCCEEDED', /paid back \$10\.00/]]) {
    const back = refundIn('done');
    const server = { payment: { ...payment, refunded }, refunds: [returned, { id: 'ref_2', state }] };
    assert.match(show({ entry: entryIn('done'), back, server, action: { kind: 'refund', form, results: [resultOf(back)] } }).line, want);
  }
});

test('a partly disputed payment offers no refund', () => {
  const { buttons } = show({ entry: entryIn('done'), server: { payment: { ...payment, disputed: 1000 }, refunds: [] } });
  assert.deepEqual(buttons.refund, { hidden: false, label: 'Disputed', disabled: true });
});

test('an order that was paid elsewhere asks for no correction', () => {
  const detail = 'the order is already paid by payment pay_7 (this request charged nothing; pay again once it is refunded)';
  const { line, buttons } = show({ entry: entryIn('rejected', { response: { status: 409, code: 'state-changed', body: { detail } } }) });
  assert.equal(line, 'This tap charged nothing, because the order is already paid by payment pay_7.');
  assert.equal(buttons.next.hidden, false);
});

test('a run without a key has the outcome that the server shows', () => {
  const action = { kind: 'keyless', form, error: new TypeError('Failed to fetch') };
  const outcome = { source: 'processor', charges: 1, charged: 3000 };
  assert.match(show({ action, order: { stale: true, outcome } }).line, /not known yet/);
  assert.match(show({ action, order: { outcome } }).line, /processor shows \$30\.00/);
});

test('an error about the form ends with its cause', () => {
  const entry = entryIn('pending');
  const changed = { ...form, amount: 3500 };
  const action = { kind: 'again', form: changed, error: { code: 'intent-changed', entry } };
  assert.match(show({ form: changed, entry, action }).line, /Restore those values/);
  assert.match(show({ entry, action }).line, PAYMENTS.pending);
  assert.match(show({ form: { ...form, amount: undefined }, action: { kind: 'invalid', form } }).line, /^Enter an amount/);
});

test('a double tap is described by its final result', () => {
  const entry = entryIn('done');
  const results = [resultOf(entryIn('pending'), 'in-progress'), resultOf(entry)];
  assert.match(show({ entry, action: { kind: 'pay', form, results } }).line, /^Two taps, one key, one payment\. Paid/);
});

test('a held request is reported only beside its own key', () => {
  const entry = entryIn('done');
  const lineWith = (key) => show({ entry, action: { kind: 'pay', form, results: [resultOf(entry)], late: { key, status: 409, code: 'void' } } }).line;
  assert.doesNotMatch(lineWith('k0'), /held/);
  assert.match(lineWith('k1'), /held/);
});

test('only a visitor who has retried reads about a retry that charged nothing', () => {
  const entry = entryIn('done', { response: { status: 201, body: payment, replayed: true } });
  const lineAfter = (action) => show({ entry, action: { kind: 'pay', form, ...action } }).line;
  assert.match(lineAfter({ results: [resultOf(entryIn('pending'), 'status 202')] }), /^Paid/, 'the page has polled');
  assert.match(lineAfter({ results: [resultOf(entry)] }), /^Paid/, 'the phone or the load balancer has sent again');
  assert.match(lineAfter({ results: [resultOf(entry)], repeated: 'k1' }), /paid already/);
});

test('an order is not called paid once it is fully refunded', () => {
  const taken = entryIn('rejected', { response: { status: 409, code: 'state-changed', body: { detail: 'the order is already paid' } } });
  for (const [refunded, want] of [[1000, /paid/i], [3000, /^(?!.*paid).*been refunded/i]]) {
    assert.match(show({ entry: taken, order: { outcome: { charged: 3000, refunded } } }).line, want);
    assert.match(show({ entry: entryIn('done'), server: { payment: { ...payment, refunded }, refunds: [] } }).line, want);
  }
});

test('a response that the page cannot read gives a whole sentence', () => {
  for (const body of [undefined, null, {}, { detail: '' }, { detail: { en: 'no' } }]) {
    for (const code of [undefined, 'state-changed']) {
      const { line } = show({ entry: entryIn('rejected', { response: { status: 403, code, body } }) });
      assert.match(line, /^Th.* \w+ \w+\.$/);
      assert.doesNotMatch(line, /\(\)|object|undefined|state-changed|Correct it/);
    }
  }
  const limited = entryIn('pending', { inDoubt: 0, last: { status: 429 } });
  assert.match(show({ entry: limited }).line, /^The page cannot read the server’s response \(status 429\)\. The key is kept/);
});
