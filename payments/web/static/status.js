// Derives the phone's status line and buttons from its state. No other code decides them, so a message
// cannot outlive the order or the attempt that it is about.

import { describe, describeBest, describeError, describeLate, describeOrder, describeResolved, describeReturned, describeUnsettled, paymentOf } from './messages.js';
import { dollars, MAX, MIN } from './money.js';
import { refundButton, refundMadeBy } from './order.js';

/**
 * @typedef {{buyer: string, order: string, payee: string, amount?: number}} Form
 *
 * @typedef {object} Action What the phone has last set out to do.
 * @property {string} kind "invalid", or a key of RUNNING
 * @property {Form} form as it was then
 * @property {string} [button] the ID of the button that is busy meanwhile
 * @property {boolean} [running]
 * @property {number} [endedAt]
 * @property {object} [waiting] the client's latest "waiting" event
 * @property {number} [lost] the keys that "keyless" has sent and forgotten
 * @property {object[]} [results]
 * @property {Error} [error]
 * @property {string} [repeated] the key that it sent again, if an earlier action may have paid with that key
 * @property {object} [late] the response to a held request that it released
 *
 * @typedef {object} State
 * @property {Form} form
 * @property {object} [entry] the journal's newest payment for the order in the form
 * @property {object} [back] the journal's newest refund of that payment
 * @property {{payment: object, refunds: object[], secret?: string}} server that payment, as the server has it
 * @property {{outcome?: object, stale?: boolean}} order the whole order, as the server has it
 * @property {Action} [action]
 */

/** Returns what is wrong with each field of the form, or false. */
export const problemsOf = ({ amount, order }) => ({
  amount: amount === undefined && `Enter an amount of at least ${dollars(MIN)} and at most ${dollars(MAX)}.`,
  order: order === '' && 'Enter an order number.',
});

/** The status line while each kind of action runs. */
export const RUNNING = {
  pay: 'The key is saved. Sending…',
  again: 'Sending again, with the same key…',
  keyless: 'Sending, without keeping the key…',
  check: 'Checking the payment status…',
  challenge: 'Waiting for your bank…',
  refund: 'Sending the refund…',
  restart: 'The app closed during a request. Retrying with the same key…',
  online: 'Online again. Retrying with the same key…',
};
const LEADS = { restart: 'Resumed after a restart. ', online: 'Online again. ' };

/** Returns the status line, the invalid fields and the properties of the buttons. @param {State} state */
export function present(state) {
  const { form, entry, back, server } = state;
  const isOwn = ['buyer', 'payee', 'order'].every((name) => state.action?.form[name] === form[name]);
  const action = isOwn ? state.action : {};
  const invalid = action.kind === 'invalid' ? problemsOf(form) : {};
  const isLateShown = action.late && !action.running && action.late.key === (back ?? entry)?.key;
  const late = isLateShown ? ` ${describeLate(action.late)}` : '';

  const [paid, pending] = [entry?.state === 'done', entry?.state === 'pending'];
  const challenged = pending && Boolean(server.secret);
  const refund = refundButton(server.payment, server.refunds, back);
  const price = form.amount ? ` ${dollars(form.amount)}` : '';
  return {
    line: invalid.amount || invalid.order || lineOf({ ...state, action }) + late,
    invalid,
    buttons: {
      tap: { label: paid ? 'Paid' : `${pending ? 'Tap again' : 'Pay'}${price}`, disabled: paid },
      approve: { hidden: !challenged },
      deny: { hidden: !challenged },
      check: { hidden: !pending || challenged || (Boolean(action.running) && action.button === 'tap') },
      next: { hidden: !paid && !wasTaken(entry) },
      refund: { hidden: !paid || !paymentOf(entry), label: refund.label, disabled: !refund.enabled },
    },
  };
}

// Reports whether the server rejected a payment because another one held its order.
const wasTaken = (entry) => entry?.state === 'rejected' && entry.response?.code === 'state-changed';

// A response describes the order as it was then. An operator or another device may have refunded it since.
function describeRefundedSince({ entry, server: { payment, refunds }, order: { outcome } }) {
  if (wasTaken(entry) && outcome?.refunded > 0 && outcome.refunded >= outcome.charged) {
    return 'This tap charged nothing. The order’s earlier payment has since been refunded.';
  }
  const isRefunded = payment.refunded >= payment.amount && !refunds.some((r) => r.state === 'PROCESSING');
  return entry.state === 'done' && isRefunded && `The payment of ${dollars(payment.amount)} has been refunded.`;
}

// The first rule that applies decides.
function lineOf({ form, entry, back, server, order, action }) {
  const newest = back ?? entry;
  if (action.running) return progressOf(action, newest);

  const refunded = entry && !back && action.kind !== 'refund' && describeRefundedSince({ entry, server, order });
  if (refunded) return refunded;

  // An error is about the form that was sent, and is outdated once the journal has moved on.
  const { error } = action;
  const sameForm = action.form?.amount === form.amount;
  if (error?.entry && sameForm && entry?.key === error.entry.key) return describeError({ ...error, entry });
  if (action.kind === 'keyless' && !entry) return interruptionOf(action, order);
  if (error && !error.entry && !(newest?.updatedAt > action.endedAt)) return describeError(error);
  if (!newest) return 'Tap Pay. The phone saves a new key, and sends it with the payment.';

  const made = refundMadeBy(back, server.refunds);
  if (made?.state === 'REVERSED') return describeReturned(made, server);

  // A double tap has two results, of which one may still have found the other in progress.
  const results = action.results?.filter((r) => r.key === newest.key) ?? [];
  const isCurrent = (r) => r.outcome === newest.state && (r.outcome !== 'pending' || r.attempts === newest.attempts);
  if (results.some(isCurrent)) return describeAction(action, results);
  if (action.kind === 'refund' && action.results?.length === 0) return 'Nothing is left to refund.';
  if (back?.state === 'done' && !made) return 'The refund was sent.'; // the bank may have returned it
  return describe(resultOf(newest));
}

function progressOf({ kind, waiting, lost }, entry) {
  if (waiting && waiting.key === entry?.key) {
    return `${describeUnsettled(waiting.reason)} Retrying with the same key in ${(waiting.wait / 1000).toFixed(1)} s.`;
  }
  return lost ? `No response to attempt ${lost}. The phone forgets its key, and retries with a new one…` : RUNNING[kind];
}

// Without a journaled key, only the server can show what an interrupted run has charged.
function interruptionOf({ error, lost }, { outcome, stale }) {
  if (!error && !lost) return 'Offline: the request was not sent. Go online and try again.';
  if (stale || !outcome) return 'The server cannot be reached, so the outcome is not known yet. This page keeps checking.';
  return `The run was interrupted. ${describeOrder(outcome)}`;
}

function describeAction({ kind, lost, form, repeated }, results) {
  if (kind === 'check' || kind === 'challenge') return describeResolved(results[0]);
  if (kind === 'keyless' && results[0].outcome === 'done') {
    return `The phone saw one payment of ${dollars(form.amount)}. But it sent ${lost + 1} keys, and each key is a new payment.`;
  }

  // A replay is news only to a visitor who has retried. The phone and the load balancer also send again.
  const isRetry = kind in LEADS || repeated === results[0].key;
  return (LEADS[kind] ?? '') + describeBest(results.map((r) => ({ ...r, replayed: isRetry && r.replayed })));
}

// Returns what the journal knows of a request that another tab, or an earlier action, has sent.
function resultOf(entry) {
  const result = { ...entry.response, outcome: entry.state, entry, replayed: false };
  if (result.status === 202) return { ...result, reason: 'status 202' };
  if (entry.inDoubt > 0) return { ...result, reason: 'network' };
  return { ...result, reason: entry.last?.reason ?? entry.last?.code ?? (entry.last?.status ? `status ${entry.last.status}` : 'not sent yet') };
}
