// Renders the operator console. Untrusted strings are inserted as text, never as markup.
// Unchanged content is not redrawn, which preserves keyboard focus.

import { dollars } from '/money.js';
import { element } from '/plain.js';

const at = (id) => document.getElementById(id);
const drawn = new Map();

/** Replaces an element's children if they have changed, restoring focus afterwards. */
export function draw(id, ...children) {
  const now = children.map((c) => c.outerHTML ?? c).join('\n');
  if (drawn.get(id) === now) return;
  drawn.set(id, now);
  const focused = at(id).contains(document.activeElement) && document.activeElement.dataset.focus;
  at(id).replaceChildren(...children);
  if (focused) [...at(id).querySelectorAll('[data-focus]')].find((e) => e.dataset.focus === focused)?.focus();
}

const when = (time) => (time ? element('time', { datetime: time, title: time }, new Date(time).toLocaleString(undefined, { dateStyle: 'medium', timeStyle: 'medium' })) : '–');
const toPayment = (id) => element('a', { href: `#${encodeURIComponent(id)}`, 'data-focus': `to ${id}` }, id);
const button = (text, label, data) => element('button', { type: 'button', class: 'link', 'aria-label': label, 'data-focus': label,
  ...Object.fromEntries(Object.entries(data).map(([k, v]) => [`data-${k}`, v])) }, text);

/** Formats a duration in seconds, for example "5 min". */
export function formatDuration(seconds) {
  if (seconds < 1) return seconds > 0 ? 'below 1 s' : 'none';
  for (const [unit, length] of [['d', 86400], ['h', 3600], ['min', 60]]) if (seconds >= 2 * length) return `${Math.floor(seconds / length)} ${unit}`;
  return `${Math.floor(seconds)} s`;
}

function table(id, heads, rows) {
  const e = at(id);
  e.hidden = rows.length === 0;
  const none = e.parentElement.querySelector(`#${id} + .none`);
  if (none) none.hidden = rows.length > 0;
  if (!e.tHead.rows.length) e.tHead.append(element('tr', { role: 'row' }, ...heads.map((h) => element('th', { scope: 'col', role: 'columnheader' }, h))));
  e.tBodies[0].id ||= `${id}-rows`;
  draw(e.tBodies[0].id, ...rows.map((cells) => element('tr', { role: 'row' }, ...cells.map((c, i) => (i === 0
    ? element('th', { scope: 'row', role: 'rowheader' }, c)
    : element('td', { role: 'cell', 'data-label': heads[i] }, c))))));
}

const facts = (id, list) => draw(id, ...list.filter(Boolean).map(([name, value, kind]) => element('div', {}, element('dt', {}, name), element('dd', { class: kind }, value))));
const badge = (state) => element('span', { class: `badge ${state}` }, state);

export function lag({ operator, outbox, queue }, totals) {
  draw('who', `Signed in as ${operator}.`);
  facts('lag', [
    ['Pending outbox events', String(outbox.waiting)],
    ['Oldest event age', formatDuration(outbox.oldest_seconds), outbox.oldest_seconds > 60 ? 'late' : undefined],
    ['Last message consumed here', queue ? when(queue.last_at) : 'none since startup'],
    queue && ['Queue delay', formatDuration(queue.delay_seconds), queue.delay_seconds > 60 ? 'late' : undefined],
    ['Last totals checkpoint', totals.checkpoint_at ? when(totals.checkpoint_at) : 'not yet'],
    totals.last_recount && [
      `Ledger mismatches on ${totals.last_recount.day}`,
      String(totals.last_recount.differences),
      totals.last_recount.differences > 0 ? 'late' : undefined,
    ],
  ]);
}

const more = (list, limit) => (list.length >= limit ? [[`Showing the first ${limit}`, '', '', '', '', '']] : []);

export function unknown({ unknown: list, limit }) {
  const rows = list.map((u) => [
    toPayment(u.payment_id),
    `${u.kind} of ${dollars(u.amount, u.currency)}`,
    badge(u.state),
    when(u.created_at),
    String(u.attempts),
    u.state === 'UNKNOWN' ? button('Recheck', `Recheck ${u.id}`, { recheck: u.id, of: u.payment_id }) : '',
  ]);
  table('unknown', ['Payment', 'Operation', 'State', 'Created', 'Attempts', ''], [...rows, ...more(list, limit)]);
}

const PROBLEMS = {
  outbox: 'Publish failed',
  webhook: 'Webhook failed',
  inbox: 'Processing failed',
  processor: 'Missing from the ledger',
  conflict: 'Conflicts with the ledger',
};
const idIn = (id) => /^pay_[a-z0-9]+/.exec(id)?.[0];

export function deadLetters({ dead_letters: list, limit }) {
  const rows = list.map((m) => {
    const action = ['outbox', 'inbox', 'webhook'].includes(m.hop) ? 'Redrive' : 'Dismiss';
    return [
      idIn(m.id) ? toPayment(idIn(m.id)) : m.id,
      PROBLEMS[m.hop] ?? m.hop,
      m.reason,
      when(m.dead_lettered_at),
      m.attempts ? String(m.attempts) : '',
      button(action, `${action} ${m.id}`, { redrive: m.id, hop: m.hop }),
    ];
  });
  table('dead-letters', ['ID', 'Problem', 'Reason', 'Since', 'Attempts', ''], [...rows, ...more(list, limit)]);
}

export function results(name, { found, limit }) {
  const count = `${found.length}${found.length >= limit ? ' or more' : ''}`;
  draw('results-title', `${count} ${count === '1' ? 'payment matches' : 'payments match'} “${name}”`);

  at('results').querySelector('table').id ||= 'found';
  table('found', ['Payment', 'State', 'Amount', 'Order', 'Buyer', 'Created', 'Matched on'], found.map((p) => [
    toPayment(p.id),
    badge(p.state),
    dollars(p.amount, p.currency),
    `${p.merchant_id ?? '–'} / ${p.order_id ?? '–'}`,
    p.caller,
    when(p.created_at),
    p.by,
  ]));
}

export function payment(p) {
  const chosen = at('payment-title').textContent === p.id && at('about').value;
  draw('payment-title', p.id);
  draw('state', p.state);
  at('state').className = `badge ${p.state}`;
  facts('facts', [
    ['Amount', dollars(p.amount, p.currency)],
    ['Order', p.order_id ?? '–'],
    ['Merchant', p.merchant_id ?? '–'],
    ['Buyer', p.caller],
    ['Charge', p.charge_id ?? '–'],
    p.decline_code && ['Declined', p.decline_code],
    p.refunded > 0 && ['Refunded', dollars(p.refunded, p.currency)],
    p.disputed > 0 && ['Disputed', dollars(p.disputed, p.currency)],
    ['Created', when(p.created_at)],
    ['Updated', when(p.updated_at)],
  ]);

  const label = (e) => `${e === p ? 'payment' : 'refund'} of ${dollars(e.amount, e.currency)}`;
  const open = [p, ...p.refunds].filter((e) => e.state === 'UNKNOWN');
  at('decide').hidden = open.length === 0;
  draw('about', ...open.map((e) => element('option', { value: e.id }, label(e))));
  // If the selected operation has been resolved meanwhile, this clears the selection so that
  // the form cannot resolve a different one by accident.
  if (chosen) at('about').value = chosen;

  table('hops', ['Hop', 'ID', 'State', 'Activity', 'Last seen'], (p.hops ?? []).map((h) => [
    h.hop,
    h.id,
    h.hop === 'ledger' ? badge(h.state) : h.state ?? '',
    Object.entries(h.counts).map(([name, n]) => `${name.replaceAll('_', ' ')} ${n}`).join(' · ') || '–',
    h.last_at ? when(h.last_at) : '',
  ]));

  const history = [
    ...[p, ...p.refunds].flatMap((e) => e.evidence.map((n) => [n.at, label(e), n.kind, n.by, n.detail])),
    ...p.refunds.map((r) => [r.created_at, label(r), r.state, r.caller, r.refund_id ?? r.id]),
    ...(p.adjustments ?? []).map((a) => [
      a.created_at,
      `${a.amount < 0 ? 'debit' : 'credit'} of ${dollars(Math.abs(a.amount), a.currency)}`,
      a.type,
      a.source ?? '',
      a.reason ? `${a.processor_id}: ${a.reason}` : a.processor_id,
    ]),
  ].sort(([a], [b]) => a.localeCompare(b));
  table('evidence', ['Time', 'Operation', 'Event', 'Source', 'Detail'],
    history.map(([time, ...cells]) => [when(time), ...cells]));
}
