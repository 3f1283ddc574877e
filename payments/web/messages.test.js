import assert from 'node:assert/strict';
import { test } from 'node:test';

import { cents, dollars } from './static/money.js';
import { plain } from './static/plain.js';
import { isRefund, formatTimes, paymentOf, countNotes, describeOrder, judge, sumHops, formatActivity, describe, describeLate, describeResolved, shortKey, summarize } from './static/messages.js';
import { refundButton } from './static/order.js';

test('cents parses dollars without rounding', () => {
  for (const [text, want] of [['30.00', 3000], ['30', 3000], ['30.5', 3050], ['0.50', 50], ['1.15', 115], [' $8,07 ', 807], ['999999.99', 99_999_999]]) {
    assert.equal(cents(text), want, text);
  }
  for (const text of ['', '0', '0.00', '0.49', '-1', '1.234', '1e3', '1000000.00', '9999999.99', '12345678', '1,000.00', 'ten', '٣']) assert.equal(cents(text), undefined, text);
});

test('plain strips control and bidirectional characters', () => {
  for (const [text, want] of [['order 42 – né 注文', 'order 42 – né 注文'], ['a\u202eb\u2066c\u200b', 'abc'], ['a\u009b2J\u0000\u007f', 'a2J'], ['a\nb', 'a b'], [7, 7], [undefined, undefined]]) {
    assert.equal(plain(text), want);
  }
});

test('dollars formats minor units', () => {
  for (const [minor, want] of [[3000, '$30.00'], [5, '$0.05'], [1_200_000, '$12,000.00'], [-250, '−$2.50'], [undefined, '–'], [1.5, '–']]) assert.equal(dollars(minor), want);
  assert.equal(dollars(3000, 'EUR'), 'EUR 30.00');
  for (const [amount, currency, want] of [[3000, 'JPY', 'JPY 3,000'], [3000, 'ISK', 'ISK 30.00'], [3000, 'UGX', 'UGX 30.00'], [3000, 'MGA', 'MGA 3,000'], [3010, 'KWD', 'KWD 3.010'], [0, 'JPY', 'JPY 0']]) {
    assert.equal(dollars(amount, currency), want);
  }
});

test('every payment outcome has a message', () => {
  const entry = { body: JSON.stringify({ amount: 3000, merchant_id: 'm1' }) };
  for (const outcome of ['done', 'declined', 'void', 'rejected']) assert.match(describe({ outcome, entry, status: 400 }), /\.$/);
  assert.match(describe({ outcome: 'done', replayed: true, entry }), /already/);
  for (const reason of ['timeout', 'network', 'in-progress', 'offline', 'unauthorized', 'status 500', 'key-reused']) {
    assert.match(describe({ outcome: 'pending', reason, entry }), /kept|waits|same key/, reason);
  }
  assert.match(describe({ outcome: 'pending', status: 202, reason: 'status 202', entry }), /still confirming/);
});

test('every status check outcome has a message', () => {
  const entry = { body: JSON.stringify({ amount: 3000, merchant_id: 'm1' }) };
  assert.match(describeResolved({ outcome: 'done', entry }), /^Yes: \$30\.00 was paid to m1/);
  assert.match(describeResolved({ outcome: 'void', entry }), /^No: .* void.* new key\.$/);
  assert.match(describeResolved({ outcome: 'declined', entry }), /^No: .* new key\.$/);
  for (const reason of ['status 202', 'in-progress', 'timeout', 'network', 'offline', 'not-sent', 'unauthorized', 'status 500', 'not-found']) {
    assert.match(describeResolved({ outcome: 'pending', reason, entry }), /key is kept.*again/, reason);
  }
});

test('the refund button covers every state of a refund that the API sends', () => {
  const own = { state: 'done', response: { body: { id: 'ref_1' } } };
  for (const [state, refunded, ofOthers, ofOwn] of [
    ['PROCESSING', 3000, 'Refund pending', 'Refund pending'],
    ['SUCCEEDED', 3000, 'Refunded', 'Refunded'],
    ['SUCCEEDED', 1000, 'Refund $20.00', 'Partly refunded'],
    ['REVERSED', 0, 'Refund $30.00', 'Refund returned'],
    ['FAILED', 0, 'Refund $30.00', 'Not refunded'],
    ['VOID', 0, 'Refund $30.00', 'Refund $30.00'],
  ]) {
    const entry = { ...own, state: { FAILED: 'declined', VOID: 'void' }[state] ?? 'done' };
    const label = (by) => refundButton({ amount: 3000, refunded }, [{ id: 'ref_1', state }], by).label;
    assert.deepEqual([label(), label(entry)], [ofOthers, ofOwn], state);
  }
});

test('every refund outcome has a distinct message that does not mention keys', () => {
  const entry = { url: 'https://shop.example/payments/pay_7/refunds' };
  assert.ok(isRefund(entry) && !isRefund({ url: 'https://shop.example/payments' }) && !isRefund({}));
  assert.equal(paymentOf({ ...entry, response: { body: { id: 'ref_1' } } }), 'pay_7');
  const lines = [['done'], ['declined'], ['rejected'], ['pending', 'timeout'], ['pending', 'offline'], ['pending', 'in-progress'], ['pending', 'status 202', 202]]
    .map(([outcome, reason, status]) => describe({ outcome, reason, status, entry, body: { amount: 3000 } }));
  assert.equal(new Set(lines).size, lines.length);
  for (const line of lines) assert.doesNotMatch(line, /key/);
  assert.match(describe({ outcome: 'done', replayed: true, entry, body: { amount: 3000 } }), /already refunded \$30\.00/);
});

test('a held request is described by its response', () => {
  assert.match(describeLate({ status: 409, code: 'void' }), /too late: 409 void. It charged nothing/);
  assert.match(describeLate({ status: 201, replayed: true }), /did not run again/);
  assert.match(describeLate({ status: 201 }), /response 201\./);
  assert.match(describeLate({}), /lost/);
});

test('paymentOf reads the ID from the body or Location header', () => {
  assert.equal(paymentOf({ response: { body: { id: 'pay_7' } } }), 'pay_7');
  assert.equal(paymentOf({ location: '/payments/pay_7' }), 'pay_7');
  assert.equal(paymentOf({ response: { body: { code: 'void' } } }), undefined);
});

test('keys and counters are formatted', () => {
  assert.equal(shortKey('0192f0c4-5b7e-7c1a'), '0192f0c4…');
  assert.equal(formatActivity({ requests: 3, duplicates_dropped: 1 }), 'requests 3 · duplicates dropped 1');
  assert.equal(formatActivity(undefined), '–');
  assert.equal(formatActivity({ sends: 1 }, [{ provider: 'fcm', state: 'SENT', message_id: '0:150', replaces: 'r7' }, { provider: 'smtp', state: 'REJECTED' }]), 'sends 1 · fcm sent, 0:150, replaces r7 · smtp rejected');
  assert.deepEqual([0, 1, 2].map(formatTimes), ['not yet', 'once', '2 times']);
});

test('an order is summed over all its payments', () => {
  const notes = ['pay_7', 'pay_8', 'pay_9'].map((id) => ({ replace_id: `ins_1:${id}` }));
  assert.equal(countNotes(['pay_7', 'pay_9'], notes), 2);
  const table = [{ hop: 'worker', counts: { credits: 1 } }];
  assert.deepEqual(sumHops([table, table]), [{ hop: 'worker', counts: { credits: 2 } }]);
  assert.match(describeOrder({ charges: 2, charged: 6000, refunded: 3000 }), /\$60\.00.*\$30\.00/);
  assert.match(describeOrder({ charges: 100, charged: 6000, partial: true }), /at least/);
});

test('a response to one key never claims that the order was paid once', () => {
  const done = { outcome: 'done', entry: { body: '{"amount":3000}' } };
  for (const line of [describe(done), describe({ ...done, replayed: true }), describeResolved(done)]) assert.doesNotMatch(line, /once|twice/);
});

test('a repeat is absorbed only if exactly one effect was counted', () => {
  for (const [calls, charges, want] of [[1, 1, ''], [2, undefined, 'repeat'], [2, 1, 'absorbed'], [2, 2, 'harm']]) {
    assert.equal(judge('card processor', [{ hop: 'card processor', counts: { calls, charges } }]), want);
  }
});

test('a rejection shows the most specific reason available', () => {
  const entry = { body: JSON.stringify({ amount: 3000, merchant_id: 'm1' }) };
  assert.match(describe({ outcome: 'rejected', entry, status: 400, code: 'invalid', body: { detail: 'merchant_id is unknown' } }), /\(merchant_id is unknown\)/);
  assert.match(describe({ outcome: 'rejected', entry, status: 400, code: 'invalid', body: {} }), /\(invalid\)/);
  assert.match(describe({ outcome: 'rejected', entry, status: 400 }), /\(status 400\)/);
});

test('summarize marks only the hops that saw a repeat', () => {
  for (const [hop, counts, words, repeated] of [
    ['queue', undefined, '', false],
    ['queue', { deliveries: 1 }, '1 delivery', false],
    ['card processor', { calls: 2, charges: 1 }, '2 calls, 1 charge', true],
    ['load balancer', { received: 2, forwarded: 2 }, '2 forwarded, 2 received', false],
    ['load balancer', { received: 2, forwarded: 3 }, '3 forwarded, 2 received', true],
    ['worker', { credits: 1 }, '1 credit', false],
  ]) assert.deepEqual(summarize(hop, counts), { words, repeated });
});
