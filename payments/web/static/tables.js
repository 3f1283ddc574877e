// Renders the story's tables. Strings are inserted as text, never as markup.

import { dollars } from '/money.js';
import { clock, count, grouped, snapshotRows } from '/storyline.js';
import { element } from '/plain.js';

const at = (id) => document.getElementById(id);

const row = (head, ...cells) => element('tr', {}, element('th', { scope: 'row' }, head), ...cells.map((c) => element('td', {}, c)));
const body = (id) => at(id).querySelector('tbody');

/** Renders the figures that "story run" prints: this branch's beside that of its fix. */
export function figures(r, fix) {
  const harmed = r.harm !== 'none';
  at('verdict').hidden = false;
  at('verdict').textContent = (harmed ? r.harm : 'no violations') + (r.ok ? '' : ', not as predicted');
  at('verdict').className = `badge ${harmed || !r.ok ? 'failed' : 'done'}`;

  const panel = (kind, name, ...value) => element('div', { class: kind }, element('dt', {}, ...name), element('dd', {}, ...value));
  at('figures').replaceChildren(panel(harmed ? 'harm' : 'safe', [fix ? 'Without the guard' : 'This branch'], r.figure));
  if (!fix) return;
  const name = fix.id ? ['With it: ', element('a', { href: `?${fix.query}` }, fix.id)] : ['With it'];
  at('figures').append(panel(fix.failed ? undefined : 'safe', name, fix.figure, element('small', {}, fix.why ?? '')));
}

export function terms(list) {
  at('terms').replaceChildren(...list.map(([term, meaning]) => element('div', {}, element('dt', {}, term), ' ', element('dd', {}, meaning))));
}

// A branch that leaves a component out has zeros for it, which would read as a lost effect.
const simulates = (lines, actor) => lines.some((line) => line.where.startsWith(actor));
const AFTER_RELAY = ['sends, messages', 'notification', 'shown, alerts'];

// Balances are left to the snapshots and checks: a lost update can make a double credit look right.
export function finalCount(r) {
  const several = (r.ways ?? []).length > 0;
  const credits = r.credits.filter((c) => c.amount > 0);
  const relays = simulates(r.lines ?? [], 'relay');
  const facts = several ? [['Designs', grouped(r.ways.length)], ['Charged once', grouped(r.ways.filter((w) => w.charges.length === 1).length)]] : [
    (r.charges.length > 0 || simulates(r.lines, 'PSP')) && ['Card', count(r.charges.length, 'charge'), dollars(r.charged_total)],
    (credits.length > 0 || relays) && ['Merchant', count(credits.length, 'credit'), dollars(credits.reduce((sum, c) => sum + c.amount, 0))],
    (r.notifications.alerts > 0 || relays) && ['Notifications', `${grouped(r.notifications.shown)} shown`, count(r.notifications.alerts, 'alert')],
  ].filter(Boolean);
  at('count').replaceChildren(...facts.map(([name, value, beside = '']) => element('div', {},
    element('dt', {}, name), element('dd', {}, value, ' ', element('small', {}, beside)))));
}

export function responses(list) {
  body('responses').replaceChildren(...(list.length === 0 ? [row('none')] : []), ...list.map((a) => row(a.request, clock(a.at),
    [a.status, a.code, a.body_state].filter(Boolean).join(' ') + (a.lost ? ', lost in transit' : ''), a.from || '–')));
}

export function checks(list) {
  const met = list.filter((c) => c.ok).length;
  at('checked').textContent = `${met} of ${list.length} passed`;
  at('checked').className = `badge ${met === list.length ? 'done' : 'failed'}`;
  at('checks').replaceChildren(...list.map((c) => element('li', { class: c.ok ? 'ok' : 'failed' },
    element('b', {}, c.ok ? '✓ ' : '✗ '),
    element('span', {}, `${c.what}: `, element('em', {}, c.got), c.ok ? '' : `, expected ${c.want}`))));
}

export function ways(list = []) {
  at('ways').hidden = list.length === 0;
  body('ways').replaceChildren(...list.map((w) => row(w.approach, grouped(w.charges.length), dollars(w.charged_total), w.told, w.order ? 'yes' : 'no', w.why)));
}

/** Renders the event log, with a button to jump to each event. */
export function events(rows, pick) {
  at('events').hidden = rows.length === 0;
  body('events').replaceChildren(...rows.map((r, i) => {
    const button = element('button', { type: 'button', class: 'link', 'aria-label': `Step to event ${r.n}` }, String(r.n));
    button.addEventListener('click', () => pick(r.n));
    const first = rows[i - 1]?.n !== r.n;
    const head = first ? element('th', { scope: 'row', role: 'rowheader' }, button) : element('td', { role: 'cell' });
    return element('tr', { 'data-n': r.n, class: first ? 'first' : undefined, role: 'row' }, head,
      ...[clock(r.at), r.where, r.what].map((c) => element('td', { role: 'cell' }, c)));
  }));
}

export function currentEvent(n) {
  for (const tr of body('events').rows) {
    if (Number(tr.dataset.n) === n) tr.setAttribute('aria-current', 'step');
    else tr.removeAttribute('aria-current');
  }
}

/** Renders a button per snapshot that jumps to the preceding event. */
export function snapshotButtons(placed, rows, pick) {
  at('snaps').replaceChildren(...placed.map(({ name, row: r }) => {
    const n = rows[r]?.n ?? 1;
    const button = element('button', { type: 'button', 'data-snap': name }, name);
    button.addEventListener('click', () => pick(n));
    return button;
  }));
}

/** Renders the latest snapshot as of step n next to the previous one. */
export function snapshot(placed, rows, n) {
  const taken = placed.filter(({ row: r }) => r < 0 || rows[r].n <= n);
  const [before, last] = [taken.at(-2), taken.at(-1)];
  for (const b of at('snaps').children) b.setAttribute('aria-pressed', String(b.dataset.snap === last?.name));
  at('snapshot').hidden = !last;
  at('holds-none').hidden = Boolean(last);
  if (!last) return;
  const heads = [before, last].filter(Boolean).map((s) => element('th', { scope: 'col' }, `${s.name}, at ${clock(s.snapshot.at)}`));
  at('snapshot').tHead.replaceChildren(element('tr', {}, element('td', {}), ...heads));
  const was = before && new Map(snapshotRows(before.snapshot));
  const simulated = snapshotRows(last.snapshot).filter(([name]) => !AFTER_RELAY.includes(name) || simulates(rows, 'relay'));
  body('snapshot').replaceChildren(...simulated.map(([name, value]) => {
    const tr = row(name, ...(was ? [was.get(name) ?? '–'] : []), value);
    if (was && was.get(name) !== value) tr.lastChild.className = 'changed';
    return tr;
  }));
}
