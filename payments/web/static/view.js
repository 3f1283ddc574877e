// Renders the phone demo. Strings are inserted as text, never as markup, and only when they
// change, so screen readers announce them once.

import { dollars } from '/money.js';
import { element, plain } from '/plain.js';
import { bodyOf, describeOrder, isRefund, formatTimes, formatActivity, shortKey } from '/messages.js';

const at = (id) => document.getElementById(id);
const drawn = new Map();

function changed(what, data) {
  const now = JSON.stringify(data);
  if (drawn.get(what) === now) return false;
  drawn.set(what, now);
  return true;
}

export function text(id, value) { write(at(id), value); }

export function write(e, value) {
  const shown = plain(value);
  if (e.textContent !== shown) e.textContent = shown;
}

/** Renders the result of present in status.js. busy reports whether a button's action is running. */
export function controls({ line, invalid, buttons }, busy) {
  text('status', line);
  for (const id of ['amount', 'order']) at(id).ariaInvalid = String(Boolean(invalid[id]));
  for (const [id, { label, hidden = false, disabled = false }] of Object.entries(buttons)) {
    Object.assign(at(id), { hidden, disabled, ariaBusy: busy(id) ? 'true' : null });
    if (label) text(id, label);
  }
}

const STATES = { pending: 'pending', done: 'paid', declined: 'declined', void: 'void', rejected: 'rejected' };
const REFUND_STATES = { ...STATES, done: 'refund sent', declined: 'not refunded' };

export function journal(entries) {
  if (!changed('journal', entries)) return;
  at('journal-none').hidden = entries.length > 0;
  at('prune').hidden = !entries.some((e) => e.state !== 'pending');
  at('journal').replaceChildren(...entries.slice(-8).reverse().map((e) => {
    const { order_id: order, amount, merchant_id: payee } = bodyOf(e);
    const item = element('li', { 'data-key': shortKey(e.key), 'data-state': e.state },
      element('code', {}, shortKey(e.key)),
      element('span', { class: `badge ${e.state}` }, (isRefund(e) ? REFUND_STATES : STATES)[e.state]),
      element('span', { class: 'what' }, isRefund(e) ? `${e.intent} · ${e.caller}` : `order ${order} · ${dollars(amount)} · ${e.caller} → ${payee}`),
      element('span', { class: 'attempts' }, `${e.attempts} ${e.attempts === 1 ? 'attempt' : 'attempts'}`));
    return item;
  }));
}

const NOTES = 3; // notifications that are listed

/** Renders one order's notifications. When the subject changes, screen readers do not announce the existing ones. */
export function notes(subject, notifications) {
  if (!changed('notes', { subject, notifications })) return;
  const list = at('notes');
  list.setAttribute('aria-live', list.dataset.subject === subject ? 'polite' : 'off');
  list.dataset.subject = subject;
  const shown = notifications.length;
  text('alerts', shown > 0 ? `${shown} shown` : '');
  at('notes-none').hidden = notifications.length > 0;
  at('notes-more').hidden = shown <= NOTES;
  text('notes-more', `${shown - NOTES} more`);
  const before = new Map([...list.children].map((li) => [li.dataset.note, li]));
  const now = notifications.slice(0, NOTES).map((n) => {
    const id = n.replace_id;
    const note = before.get(id) ?? element('li', { 'data-note': id }, element('b'), element('span'), element('small'));
    before.delete(id);
    const words = [n.title, n.body, n.alerts > 1 ? `sent ${n.alerts} times` : ''];
    for (const [i, part] of words.entries()) write(note.children[i], part);
    return note;
  });
  for (const li of [...list.children]) if (!now.includes(li)) li.remove();
  for (const [i, li] of now.entries()) if (list.children[i] !== li) list.insertBefore(li, list.children[i] ?? null);
}

// Allows line breaks after each colon in an ID.
function breakable(id) {
  return element('code', {}, ...id.split(/(?<=:)/).flatMap((part) => [part, element('wbr')]));
}

const FINAL = { SUCCEEDED: 'done', FAILED: 'declined', VOID: 'void', REVERSED: 'declined' };

/** Renders the payment's state and hops. */
export function payment(state, rows) {
  if (!changed('payment', { state, rows })) return;
  at('state').hidden = !state;
  text('state', state ?? '');
  at('state').className = `badge ${FINAL[state] ?? 'pending'}`;
  at('hops').hidden = rows.length === 0;
  at('hops-none').hidden = rows.length > 0;
  const labels = ['Step', 'ID', 'Protection', 'Kept for', 'Activity'];
  at('hops').tBodies[0].replaceChildren(...rows.map((r) => {
    const cells = [r.hop, r.id, r.guard, r.retention, formatActivity(r.counts, r.messages)].map((v) => String(v || '–'));
    return element('tr', { role: 'row' }, ...cells.map((v, i) => (i === 0
      ? element('th', { scope: 'row', role: 'rowheader' }, v)
      : element('td', { role: 'cell', 'data-label': labels[i] }, i === 1 ? breakable(v) : v))));
  }));
}

/**
 * Renders how often a whole order was charged, credited and notified. outcome is undefined until
 * the server has reported it. unknown is the ID of a payment whose outcome the service does not know.
 */
export function proof(order, { outcome, stale }, notified, unknown) {
  text('proof-title', `Actual outcome of order ${order}`);
  for (const [id, n] of Object.entries({ charged: outcome?.charges, credited: outcome?.credits, notified })) {
    text(id, outcome && (n > 0 || !stale) ? formatTimes(n) : '–'); // an old "not yet" may be wrong by now
    at(id).className = outcome ? ['', 'once'][n] ?? 'more' : '';
  }
  at('outcome').classList.toggle('harm', outcome?.charges > 1);

  let line = outcome ? describeOrder(outcome) : '';
  if (unknown) line = 'Unknown to the service.';
  if (stale) line = 'Could not be refreshed.';
  text('total', line);
  at('watch').hidden = !unknown;
  if (unknown) at('watch').href = `/admin/payment?id=${encodeURIComponent(unknown)}`;
}

/** Renders the displayed payment's refunds. */
export function refunds(list) {
  if (!changed('refunds', list)) return;
  at('refunds').hidden = list.length === 0;
  at('refunds').replaceChildren(...list.map((r) => element('li', { 'data-state': r.state },
    element('b', {}, `Refund ${dollars(r.amount, r.currency)}`),
    element('span', { class: `badge ${FINAL[r.state] ?? 'pending'}` }, r.state),
    breakable(r.id))));
}

export function response({ status, code, replayed, reason, region }) {
  text('a-status', status === undefined ? `none (${reason})` : String(status));
  text('a-code', code ?? '–');
  text('a-replayed', status === undefined ? '–' : String(replayed === true));
  at('a-from').hidden = region === undefined; // a server without --region
  text('a-region', region ?? '–');
}
