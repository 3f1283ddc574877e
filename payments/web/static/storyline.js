// Pure functions that turn story events into the arrows, steps and layout of a sequence diagram.

import { dollars } from './money.js';

// Passive actors: their events are caused by the process that handles the step.
const PASSIVE = new Set(['phone', 'network', 'keys', 'ledger', 'PSP', 'queue', 'log', 'screen']);
const REGION_2 = ' R2'; // ends the name of each actor in the second Region
const isPassive = (actor) => PASSIVE.has(actor.replace(REGION_2, ''));

const written = (n, digits) => (Number.isFinite(n) ? n.toLocaleString('en-US', { minimumFractionDigits: digits, maximumFractionDigits: 6 }) : '–');

/** Groups the digits of a whole number: 15,000. */
export const grouped = (n) => written(n, 0);

/** Formats a time in seconds: 0.45, 14.00, 7,200.02. */
export const clock = (seconds) => written(seconds, 2);

/** Formats a duration using its two largest units: "1 h 53 min". */
export function span(seconds) {
  let rest = Math.round(seconds);
  return [['d', 86_400], ['h', 3600], ['min', 60], ['s', 1]].flatMap(([unit, n]) => {
    const count = Math.floor(rest / n);
    rest %= n;
    return count > 0 ? [`${count} ${unit}`] : [];
  }).slice(0, 2).join(' ');
}

/** "1 charge", "2 charges". */
export const count = (n, word) => `${grouped(n)} ${word}${n === 1 ? '' : 's'}`;

// Maps each tag to its process: the actor of that name, or the first active actor in its lines.
function workers(lines, actors) {
  const by = new Map();
  for (const { tag, where } of lines) {
    if (!tag || by.has(tag)) continue;
    if (actors.includes(tag)) by.set(tag, tag);
    else if (!isPassive(where)) by.set(tag, where);
  }
  return by;
}

// Processor events have no sender. Attributes each to the latest request that is about to call
// or has timed out, excluding requests that completed without a call.
function callers(lines, by) {
  let coming = [];
  const gaveUp = new Set();
  return lines.map(({ tag, op, what }) => {
    const others = coming.filter((t) => t !== tag);
    if (op === 'charge' || op === 'replay') return by.get(coming.pop());
    if (op === 'deadline') gaveUp.add(tag);
    if (op === 'tap' || op === 'adopt' || (op === 'row' && what.endsWith('before any call'))) coming = [...others, tag];
    if (op === 'answer' && !gaveUp.has(tag)) coming = others;
    return undefined;
  });
}

/**
 * Adds from, to and kind ("call", "response", "lost", "charge" or "crash") to each line.
 * A line without two endpoints becomes a "note".
 */
export function route(actors, lines) {
  const by = workers(lines, actors);
  const senders = callers(lines, by);
  let caller;
  return lines.map((line, i) => {
    const { where, tag, op, what } = line;
    const local = (actor) => (where.endsWith(REGION_2) && actors.includes(actor + REGION_2) ? actor + REGION_2 : actor);
    const worker = local(by.get(tag));
    let from = worker;
    let to = where;
    let kind = 'call';
    switch (op) {
      case 'tap': [from, to] = ['phone', worker]; break;
      case 'copy': [from, to] = ['network', worker]; break;
      case 'answer':
        [from, to] = [where, tag.endsWith('′') ? 'network' : 'phone'];
        kind = /\blost$/.test(what) ? 'lost' : 'response';
        break;
      case 'charge': case 'replay':
        [from, caller] = [senders[i], senders[i]];
        if (op === 'charge') kind = 'charge';
        break;
      case 'lost': [from, to, kind] = ['PSP', caller, 'lost']; break;
      case 'arrive': [from, to] = ['PSP', where]; break;
      case 'send': [from, to] = [where, local('queue')]; break;
      case 'receive': [from, to] = [local('queue'), where]; break;
      case 'push': [from, to] = [where, 'screen']; break;
      case 'delete': [from, to] = [where, local('ledger')]; break;
      case 'intent': [from, to, kind] = [local('ledger'), where, 'response']; break;
      case 'stored': case 'dropped': case 'screen': from = where; break;
      case 'crash': [from, kind] = [where, 'crash']; break;
      case 'refused': [from, to, kind] = ['phone', worker, 'lost']; break;
      default: if (/^(adopt|settle)$/.test(op) && !isPassive(where)) [from, to] = [where, local('ledger')];
    }
    const arrow = from !== to && actors.includes(from) && actors.includes(to);
    if (!arrow && kind !== 'crash') kind = 'note';
    return { ...line, from: arrow ? from : where, to: arrow ? to : where, kind };
  });
}

/** Groups rows by event number into ordered steps with a description. */
export function steps(rows) {
  const found = new Map();
  for (const r of rows) {
    const s = found.get(r.n) ?? { n: r.n, at: r.at, words: [] };
    s.words.push(r.where === s.where ? r.what : `${r.where}: ${r.what}`);
    s.where = r.where;
    found.set(r.n, s);
  }
  return [...found.values()].sort((a, b) => a.n - b.n).map(({ n, at, words }) => ({ n, at, words: words.join('; ') }));
}

/**
 * Sorts snapshots by time and places each after the last row at that time, or after the
 * request that was then in progress.
 */
export function placeSnapshots(snapshots, rows) {
  return Object.entries(snapshots ?? {}).map(([name, snapshot]) => {
    let row = rows.findLastIndex((r) => r.at <= snapshot.at);
    while (row >= 0 && rows[row].tag && rows[row + 1]?.tag === rows[row].tag) row++;
    return { name, snapshot, row };
  }).sort((a, b) => a.snapshot.at - b.snapshot.at || a.row - b.row);
}

/** Drops the start of a description if its arrow shows the same. */
export const label = (what) => what.replace(/^(payments:u1:|responds to )/, '');

/** Splits a column's name into at most two lines. */
export const heading = (actor) => actor.split(/ (?=\S+$)/);

/** Sizes of the drawing in pixels. letter and bold are the widths allowed for a character. */
export const SIZE = { gap: 8, row: 34, line: 14, pause: 22, letter: 7.2, bold: 7.6, longPause: 30 };

/** Computes coordinates. Each lane is as wide as its name, plus an equal share of the remaining room. */
export function layout(actors, rows, room = 0, size = SIZE) {
  const needs = actors.map((a) => Math.max(...heading(a).map((line) => line.length)) * size.bold + size.gap);
  const needed = Math.ceil(needs.reduce((sum, n) => sum + n, 0));
  const width = Math.max(room, needed);
  let edge = 0;
  const x = new Map(actors.map((a, i) => {
    const lane = needs[i] + (width - needed) / actors.length;
    edge += lane;
    return [a, Math.round(edge - lane / 2)];
  }));
  let y = 0;
  const drawn = rows.map((r, i) => {
    const since = i > 0 ? r.at - rows[i - 1].at : 0;
    const pause = since >= size.longPause ? { y: y + size.pause / 2, text: `${span(since)} later` } : undefined;
    if (pause) y += size.pause;
    const [x1, x2] = [x.get(r.from), x.get(r.to)];
    const text = write(label(r.what), x1, x2, width, room || width, size);
    const top = y;
    y += size.row + (text.lines.length - 1) * size.line;
    return { ...r, x1, x2, top, bottom: y, y: y - size.row * 0.3, pause, text, timed: since > 0 || i === 0 };
  });
  return { width, height: y + size.gap, x, rows: drawn, dead: downtimes(actors, drawn) };
}

/** Returns where the event numbers end, and the width of the column that holds them and the times. */
export function gutterOf(rows, size = SIZE) {
  const longest = (texts) => Math.max(0, ...texts.map((text) => text.length));
  const numbers = Math.ceil(size.gap + longest(rows.map((r) => String(r.n))) * size.bold);
  const times = longest(['seconds', ...rows.map((r) => clock(r.at))]) * size.letter;
  return { numbers, width: Math.ceil(numbers + times + 2 * size.gap) };
}

// Starts a label at its arrow's left end or, if that leaves too little room, ends it at the right end.
// It wraps to stay within the diagram and within the visible width.
function write(text, x1, x2, width, visible, size) {
  const start = Math.min(x1, x2) + size.gap;
  const end = Math.max(x1, x2) - size.gap;
  const forward = width - start >= Math.min(end, text.length * size.letter);
  const room = Math.min(forward ? width - start : end, visible - 2 * size.gap);
  const most = Math.max(2, Math.floor(room / size.letter));
  const lines = text.match(new RegExp(`\\S.{0,${most - 1}}(?= |$)|\\S{${most}}`, 'g')) ?? [''];
  return forward ? { lines, x: start, anchor: 'start' } : { lines, x: end, anchor: 'end' };
}

// Returns the intervals between each crash and restart.
function downtimes(actors, rows) {
  return actors.flatMap((actor) => rows.flatMap((r, i) => {
    if (r.kind !== 'crash' || r.where !== actor) return [];
    const back = rows.slice(i).find((later) => later.where === actor && later.op !== 'crash');
    return [{ actor, y1: r.y, y2: back?.y ?? Infinity }];
  }));
}

/** Encodes a branch and parameter overrides as a query string. */
export function queryOf(id, changed) {
  const q = new URLSearchParams({ id });
  for (const [name, value] of changed) q.set(name, value);
  return q.toString();
}

/** Decodes the output of queryOf. The server validates the parameters. */
export function readQuery(search) {
  const q = new URLSearchParams(search);
  const id = q.get('id') || 'main';
  q.delete('id');
  return { id, changed: new Map(q) };
}

/** Formats a snapshot as [label, value] rows. */
export function snapshotRows(s) {
  const k = s.key_record ?? {};
  const ends = k.state === 'IN_PROGRESS' ? `owner ${k.owner}, until ${clock(k.in_progress_until)}` : k.state === 'COMPLETE' ? `${k.holds}, expires ${clock(k.expires_at)}` : '';
  return [
    ['ledger row', s.ledger], ['key record', [k.state, ends].filter(Boolean).join(', ')],
    ['charges', `${s.charges}, ${dollars(s.charged_total)}`], ['requests at the PSP', grouped(s.psp_requests)],
    ['outbox rows', grouped(s.outbox_rows)], ['sends, messages', `${s.queue?.sends}, ${s.queue?.stored}`],
    ...Object.entries(s.balances ?? {}).sort(([a], [b]) => (a < b ? -1 : 1)).map(([who, n]) => [`balance of ${who}`, dollars(n)]),
    ...Object.entries(s.sink ?? {}).map(([who, n]) => [`sink total of ${who}`, dollars(n)]),
    ['notification', s.intent], ['shown, alerts', `${s.notifications?.shown}, ${s.notifications?.alerts}`], ['client state', s.phone_knows],
  ].map(([name, value]) => [name, value || '–']);
}
