// Pure functions that build the phone demo's status messages.

import { dollars } from './money.js';

/** Abbreviates a key for display. */
export function shortKey(key) { return key.length > 9 ? `${key.slice(0, 8)}…` : key; }

/** Returns an entry's parsed request body, or {}. */
export function bodyOf(entry) {
  try { return JSON.parse(entry.body) ?? {}; } catch { return {}; }
}

const REFUNDS = /\/payments\/([^/?#]+)\/refunds$/;

/** Reports whether an entry is a refund request. */
export function isRefund(entry) { return REFUNDS.test(entry.url ?? ''); }

/** Returns the ID of the payment that an entry created or refunds, if known. */
export function paymentOf(entry) {
  if (isRefund(entry)) return decodeURIComponent(REFUNDS.exec(entry.url)[1]);
  const id = entry.response?.body?.id ?? entry.response?.body?.payment_id;
  if (typeof id === 'string') return id;
  const m = /\/payments\/([^/?#]+)$/.exec(entry.location ?? '');
  return m ? decodeURIComponent(m[1]) : undefined;
}

const OFFLINE = 'Offline: the request was not sent. The key is kept. Go online and tap again.';
const REASONS = {
  'not-sent': OFFLINE,
  offline: OFFLINE,
  'in-progress': 'The first attempt is still in progress. The key is kept. Tap again in a moment.',
  'rate-limited': 'Rate limited: the request did not run. The key is kept. Tap again in a moment.',
  unavailable: 'The key store is unavailable. The key is kept. Tap again.',
  'too-late': 'The request missed its deadline and did not run. The key is kept. Tap again.',
  unauthorized: 'Authentication failed. The key is kept for a later retry.',
  'other-tab': 'Another tab is sending this payment.',
};

// Returns the most specific reason that the server gave.
const why = (result) => detailOf(result) || result.code || `status ${result.status}`;
const detailOf = ({ body }) => (typeof body?.detail === 'string' ? body.detail.trim() : '');

/** Describes an attempt that settled nothing. The client's reason is the status if the response had no code. */
export function describeUnsettled(reason) {
  const unreadable = /^status (?!202)/.test(reason);
  return unreadable ? `The page cannot read the server’s response (${reason}).` : `No final response (${reason}).`;
}

/** Describes the result of a payment or refund. */
export function describe(result) {
  if (isRefund(result.entry)) return describeRefund(result);
  const { amount, merchant_id: payee } = bodyOf(result.entry);
  const money = dollars(amount);
  switch (result.outcome) {
    case 'done': return result.replayed
      ? `${money} was paid already. The server repeated its earlier response, so this retry charged nothing.`
      : `Paid ${money} to ${payee}. A retry with this key cannot charge again.`;
    case 'declined': return 'Declined: the card was not charged. The next tap uses a new key.';
    case 'void': return 'The key was voided (canceled), and nothing was charged. The next tap uses a new key.';
    case 'rejected':
      if (result.code === 'state-changed') {
        const cause = detailOf(result).split(/ \(|;/)[0].replace('is being', 'was being'); // that payment may have ended
        return `This tap charged nothing, because ${cause || 'the order had another payment'}.`;
      }
      if (!detailOf(result) && !result.code) return `The server rejected the request (${why(result)}), and gave no reason.`;
      return `The server rejected the request (${why(result)}). Correct it and pay again.`;
  }
  if (REASONS[result.reason]) return REASONS[result.reason];
  if (result.body?.state === 'REQUIRES_ACTION') return `Your bank must confirm ${money} with 3-D Secure. Nothing is charged until you approve.`;
  if (result.status === 202 && result.reason === 'status 202') {
    return `The server is still confirming the charge of ${money}. The key is kept, and this page will update.`;
  }
  if (result.reason === 'timeout' || result.reason === 'network') {
    return `No response. ${money} may have been paid. Tap again to retry safely with the same key, or check whether it went through.`;
  }
  return `${describeUnsettled(result.reason)} The key is kept. Tap again to retry safely.`;
}

/** Describes a refund that has come back from the buyer's bank. The server's state shows if another has replaced it. */
export function describeReturned({ amount }, { payment, refunds } = {}) {
  const returned = `Your bank returned the refund of ${dollars(amount)}`;
  const replaced = payment?.refunded > payment?.amount - amount;
  if (!replaced) return `${returned}, so you have not received it.`;
  if (refunds.some((r) => r.state === 'PROCESSING')) return `${returned}. Another refund is pending.`;
  return `${returned}. Other refunds have paid back ${dollars(payment.refunded)}.`;
}

function describeRefund({ outcome, body, replayed, reason, code, status }) {
  if (body?.state === 'REVERSED') return describeReturned(body);
  const money = Number.isSafeInteger(body?.amount) ? dollars(body.amount) : 'the money';
  switch (outcome) {
    case 'done': return replayed
      ? `The server already refunded ${money} and repeated its response, so nothing was refunded twice.`
      : `Refunded ${money}, once.`;
    case 'declined': return `The card processor declined the refund${body?.failure_code ? ` (${body.failure_code})` : ''}.`;
    case 'void': case 'rejected': return `The server rejected the refund (${why({ body, code, status })}).`;
  }
  if (reason === 'not-sent' || reason === 'offline') return 'Offline: the refund was not sent. Go online and tap Refund again.';
  if (status === 202 && reason === 'status 202') return `The server is still confirming the refund of ${money}. This page will update.`;
  if (reason === 'in-progress') return 'The refund is still in progress. Tap Refund again in a moment.';
  return `${describeUnsettled(reason)} The refund may have succeeded. Tap Refund again to retry safely.`;
}

/** Describes the result of a status check. */
export function describeResolved(result) {
  const { amount, merchant_id: payee } = bodyOf(result.entry);
  switch (result.outcome) {
    case 'done': return `Yes: ${dollars(amount)} was paid to ${payee}. A retry with this key cannot charge again.`;
    case 'declined': return 'No: the card was declined and not charged. Tap Pay to use a new key.';
    case 'void': return 'No: the key is now void, so even a late request cannot be charged. Tap Pay to use a new key.';
  }
  switch (result.reason) {
    case 'status 202': case 'in-progress': return 'The payment is still in progress. The key is kept. Check again in a moment.';
    case 'not-sent': case 'offline': return 'Offline: the status check was not sent. The key is kept. Go online and check again.';
    case 'timeout': case 'network': return 'No response to the status check. The key is kept, so it is safe to check or tap again.';
  }
  return `${describeUnsettled(result.reason)} The key is kept, so it is safe to check or tap again.`;
}

/** Describes the response to a held request. */
export function describeLate({ status, code, replayed }) {
  if (status === undefined) return 'The held request was lost.';
  if (code === 'void') return `The held request arrived too late: ${status} void. It charged nothing.`;
  if (replayed) return 'The held request arrived, and did not run again.';
  return `The held request got the response ${status}${code ? ` ${code}` : ''}.`;
}

/** Formats a hop's counters and message states: "requests 3 · duplicates dropped 1". */
export function formatActivity(counts, messages = []) {
  const lines = messages.map((m) => [`${m.provider} ${m.state.toLowerCase()}`, m.message_id, m.replaces && `replaces ${m.replaces}`].filter(Boolean).join(', '));
  return [...Object.entries(counts ?? {}).map(([name, n]) => `${name.replaceAll('_', ' ')} ${n}`), ...lines].join(' · ') || '–';
}

// For each hop, the counter that shows a repeat and its value without one, then the effect's counter.
const SUMMARIES = {
  phone: ['sends', 1],
  'load balancer': ['forwarded', 'received', 'received'],
  'payment API': ['requests', 1, 'first requests'],
  'card processor': ['calls', 1, 'charges'],
  ledger: ['commits retried', 0, 'payments'],
  webhook: ['deliveries', 1, 'duplicate'],
  'outbox relay': ['sends', 1],
  queue: ['deliveries', 1],
  worker: ['duplicates dropped', 0, 'credits'],
  'push provider': ['sends', 1, 'shown'],
};
const SHORT = { 'first requests': 'runs', 'commits retried': 'retries', duplicate: 'dropped', 'duplicates dropped': 'dropped' };

/** Sums up a hop's counters, as in "2 calls, 1 charge", and reports whether it saw a repeat. */
export function summarize(hop, counts = {}) {
  const [repeats, usual, effect] = SUMMARIES[hop];
  const parts = [repeats, effect].filter((name) => counts[name] > 0).map((name) => {
    const noun = SHORT[name] ?? name;
    return `${counts[name]} ${counts[name] === 1 ? noun.replace(/ies$/, 'y').replace(/s$/, '') : noun}`;
  });
  return { words: parts.join(', '), repeated: counts[repeats] > (counts[usual] ?? usual) };
}

// For each hop, the hop and counter that read 1 if a repeat had no second effect.
const EFFECTS = {
  phone: ['payment API', 'first requests'],
  'load balancer': ['payment API', 'first requests'],
  'payment API': ['payment API', 'first requests'],
  'card processor': ['card processor', 'charges'],
  ledger: ['ledger', 'payments'],
  webhook: ['worker', 'credits'],
  'outbox relay': ['worker', 'credits'],
  queue: ['worker', 'credits'],
  worker: ['worker', 'credits'],
  'push provider': ['push provider', 'shown'],
};

/** Returns what the counts prove about a hop: "" (no repeat), "repeat", "absorbed" or "harm". */
export function judge(hop, rows, chargedAgain) {
  const of = (name) => rows.find((r) => r.hop === name)?.counts ?? {};
  const [where, counter] = EFFECTS[hop];
  const effects = of(where)[counter];
  if (effects > 1) return 'harm';
  if (!summarize(hop, of(hop)).repeated) return '';
  return effects === 1 && !chargedAgain ? 'absorbed' : 'repeat';
}

/** Adds up the hop tables of several payments. */
export function sumHops(tables) {
  const sums = new Map();
  for (const { hop, counts } of tables.flat()) {
    const sum = sums.get(hop) ?? {};
    for (const [name, n] of Object.entries(counts ?? {})) sum[name] = (sum[name] ?? 0) + n;
    sums.set(hop, sum);
  }
  return [...sums].map(([hop, counts]) => ({ hop, counts }));
}

/** Returns the notifications that announce any of the given payments or refunds. */
export const notesAbout = (ids, notes) => notes.filter((n) => ids.some((id) => n.replace_id?.endsWith(id)));

/** Counts the notifications on the screen that announce any of the given payments. */
export const countNotes = (ids, notes) => notesAbout(ids, notes).length;

/** Describes the money that a whole order has cost, given the response of GET /phone/order. */
export function describeOrder({ source, charges, charged, refunded, partial }) {
  const money = `${partial ? 'at least ' : ''}${dollars(charged)}`;
  if (refunded > 0) return `Charged ${money}, refunded ${dollars(refunded)}.`;
  if (charges === 0 && !partial) return `The ${source} shows no charge.`;
  return `The ${source} shows ${money}${charges > 1 ? ' for one order' : ''}.`;
}

/** 0, 1, 3 as "not yet", "once", "3 times". */
export const formatTimes = (n) => ['not yet', 'once'][n] ?? `${n} times`;

/** Describes concurrent results, preferring a final one. */
export function describeBest(results) {
  const best = results.find((r) => r.outcome !== 'pending') ?? results[0];
  return results.length > 1 && best.outcome === 'done'
    ? `Two taps, one key, one payment. ${describe({ ...best, replayed: false })}` : describe(best);
}

/** Describes an error that the client has thrown. */
export function describeError(error) {
  if (error.code === 'intent-changed') {
    const { amount, merchant_id: payee } = bodyOf(error.entry);
    if (error.entry.state === 'done') return `This order is paid: ${dollars(amount)} to ${payee}. Start a new order to pay again.`;
    return `This order has a pending payment of ${dollars(amount)} to ${payee}. Restore those values and tap again.`;
  }
  if (error.code === 'journal') return 'The key could not be saved, so nothing was sent. Check for private browsing or a full disk.';
  return `Unexpected error: ${error.message}`;
}
