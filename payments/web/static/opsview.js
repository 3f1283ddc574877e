// Draws the operators' console. Texts of buyers and of the processor go in as text, never as markup, and
// only when they changed, so that the keyboard keeps its place.

import { dollars } from '/money.js';
import { element } from '/plain.js';

const at = (id) => document.getElementById(id);
const drawn = new Map();

/** Replaces what an element holds, if it is other than before. A focused button keeps the focus. */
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
const button = (words, label, data) => element('button', { type: 'button', class: 'link', 'aria-label': label, 'data-focus': label,
  ...Object.fromEntries(Object.entries(data).map(([k, v]) => [`data-${k}`, v])) }, words);

/** How long something waits, as people say it. */
export function spell(seconds) {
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
    ['Events on their way to the queue', String(outbox.waiting)],
    ['The oldest of them waits for', spell(outbox.oldest_seconds), outbox.oldest_seconds > 60 ? 'late' : undefined],
    ['Last message applied here', queue ? when(queue.last_at) : 'none since the start'],
    queue && ['After waiting in the queue for', spell(queue.delay_seconds), queue.delay_seconds > 60 ? 'late' : undefined],
    ['Merchants’ totals saved last', totals.checkpoint_at ? when(totals.checkpoint_at) : 'not yet'],
    totals.last_recount && [`Differences to the ledger on ${totals.last_recount.day}`, String(totals.last_recount.differences), totals.last_recount.differences > 0 ? 'late' : undefined],
  ]);
}

const more = (list, limit) => (list.length >= limit ? [['… and perhaps more', '', '', '', '', '']] : []);

export function unknown({ unknown: list, limit }) {
  table('unknown', ['Payment', 'What', 'State', 'Since', 'Asked', ''], [...list.map((u) => [toPayment(u.payment_id), `${u.kind} of ${dollars(u.amount, u.currency)}`,
    badge(u.state), when(u.created_at), `${u.tries} ${u.tries === 1 ? 'time' : 'times'}`,
    u.state === 'UNKNOWN' ? button('Ask again', `Ask the processor again about ${u.id}`, { ask: u.id, of: u.payment_id }) : '']), ...more(list, limit)]);
}

const PLACES = { outbox: 'could not be sent', inbox: 'could not be applied', processor: 'is not in this ledger', conflict: 'contradicts the ledger' };
const idIn = (id) => /^pay_[a-z0-9]+/.exec(id)?.[0];

export function parked({ dead_letters: list, limit }) {
  table('parked', ['About', 'What', 'Why', 'Since', 'Tried', ''], [...list.map((m) => [idIn(m.id) ? toPayment(idIn(m.id)) : m.id, PLACES[m.hop] ?? m.hop, m.reason,
    when(m.dead_lettered_at), m.attempts ? String(m.attempts) : '', m.hop === 'outbox' || m.hop === 'inbox'
      ? button('Try again', `Try ${m.id} again`, { redrive: m.id, hop: m.hop })
      : button('Done', `Take ${m.id} off the list`, { redrive: m.id, hop: m.hop })]), ...more(list, limit)]);
}

export function results(name, { found, limit }) {
  const count = found.length === 0 ? 'No payment has' : found.length === 1 ? 'One payment has' : `${found.length}${found.length >= limit ? ' or more' : ''} payments have`;
  draw('results-title', `${count} the name ${name}`);
  at('results').querySelector('table').id ||= 'found';
  table('found', ['Payment', 'State', 'Amount', 'Order', 'Buyer', 'Since', 'Found by'], found.map((p) => [toPayment(p.id), badge(p.state), dollars(p.amount, p.currency),
    `${p.merchant_id ?? '–'} / ${p.order_id ?? '–'}`, p.caller, when(p.created_at), p.by]));
}

export function payment(p) {
  const chosen = at('payment-title').textContent === p.id && at('about').value;
  draw('payment-title', p.id);
  draw('state', p.state);
  at('state').className = `badge ${p.state}`;
  facts('facts', [['Amount', dollars(p.amount, p.currency)], ['Order', p.order_id ?? '–'], ['Merchant', p.merchant_id ?? '–'], ['Buyer', p.caller],
    ['Charge', p.charge_id ?? '–'], p.decline_code && ['Declined', p.decline_code], p.refunded > 0 && ['Refunded', dollars(p.refunded, p.currency)],
    ['Begun', when(p.created_at)], ['Last change', when(p.updated_at)]]);
  const open = [p, ...p.refunds].filter((e) => e.state === 'UNKNOWN');
  at('decide').hidden = open.length === 0;
  draw('about', ...open.map((e) => element('option', { value: e.id }, `${e === p ? 'the payment' : 'the refund'} of ${dollars(e.amount, e.currency)}`)));
  if (chosen) at('about').value = chosen; // none when it has its outcome by now: a verdict must not go to the next one
  table('hops', ['Hop', 'Known as', 'State', 'What it saw', 'Last'], (p.hops ?? []).map((h) => [h.hop, h.id, h.hop === 'ledger' ? badge(h.state) : h.state ?? '',
    Object.entries(h.saw).map(([what, n]) => `${what.replaceAll('_', ' ')} ${n}`).join(' · ') || '–', h.last_at ? when(h.last_at) : '']));
  const notes = [p, ...p.refunds].flatMap((e) => e.evidence.map((n) => [n.at, [when(n.at), e === p ? 'payment' : `refund of ${dollars(e.amount, e.currency)}`, n.kind, n.by, n.seen]]));
  const refunds = p.refunds.map((r) => [r.created_at, [when(r.created_at), `refund of ${dollars(r.amount, r.currency)}`, r.state, r.caller, r.refund_id ?? r.id]]);
  table('evidence', ['When', 'About', 'What', 'Who', 'Seen'], [...notes, ...refunds].sort(([a], [b]) => a.localeCompare(b)).map(([, row]) => row));
}
