// Renders the sequence diagram as four SVGs, so that the headers stay fixed while arrows scroll.

import { clock, gutterOf, heading, layout, SIZE } from '/storyline.js';
import { plain } from '/plain.js';

const SVG = 'http://www.w3.org/2000/svg';
const HEAD = 34; // height of the actors' names

function shape(tag, attributes = {}, ...children) {
  const e = document.createElementNS(SVG, tag);
  for (const [name, value] of Object.entries(attributes)) if (value !== undefined) e.setAttribute(name, value);
  e.append(...children.map(plain));
  return e;
}

const sheet = (name, width, height, ...children) => shape('svg', { class: name, width, height, viewBox: `0 0 ${width} ${height}`, 'aria-hidden': 'true' }, ...children);
const line = (name, x1, y1, x2, y2) => shape('line', { class: name, x1, y1, x2, y2 });
const text = (name, x, y, words, anchor) => shape('text', { class: name, x, y, 'text-anchor': anchor }, words);
const cross = (x, y, r) => shape('path', { class: 'cross', d: `M${x - r} ${y - r}L${x + r} ${y + r}M${x - r} ${y + r}L${x + r} ${y - r}` });

function arrow({ x1, x2, y, kind }) {
  const way = Math.sign(x2 - x1);
  if (kind === 'lost') { // stops short of the receiver
    const end = x1 + (x2 - x1) * 0.62;
    return [line('line', x1, y, end - way * 5, y), cross(end, y, 5)];
  }
  const head = `M${x2 - way * 8} ${y - 4.5}L${x2 - way} ${y}L${x2 - way * 8} ${y + 4.5}`;
  return [shape('circle', { class: 'from', cx: x1, cy: y, r: 2.5 }), line('line', x1, y, x2 - way * 2, y), shape('path', { class: 'head', d: kind === 'response' ? head : `${head}Z` })];
}

function mark({ x1, y, kind, op }) {
  if (kind === 'crash') return [cross(x1, y, 6)];
  if (op === 'boot') return [shape('circle', { class: 'boot', cx: x1, cy: y, r: 5 })];
  return [shape('circle', { class: 'dot', cx: x1, cy: y, r: 4 })];
}

function drawRow(r, pick) {
  const moves = r.x1 !== r.x2;
  const { lines, x, anchor } = r.text;
  const first = (moves ? r.y - 7 : r.y + 4) - (lines.length - 1) * SIZE.line;
  const group = shape('g', { class: `row ${r.kind}`, 'data-n': r.n },
    shape('title', {}, `${r.n}, at ${clock(r.at)} s. ${r.where}: ${r.what}`),
    ...(moves ? arrow(r) : mark(r)),
    ...lines.map((words, i) => text('label', x, first + i * SIZE.line, words, anchor)));
  group.addEventListener('click', () => pick(r.n));
  return group;
}

// Draws a lifeline, with gaps while the process is down.
function lifeline(actor, x, plan) {
  const parts = [];
  let from = 0;
  for (const d of plan.dead.filter((gone) => gone.actor === actor)) {
    parts.push(line('life', x, from, x, d.y1));
    from = Math.min(d.y2, plan.height);
    parts.push(line('life gone', x, d.y1, x, from));
  }
  if (from < plan.height) parts.push(line('life', x, from, x, plan.height));
  return parts;
}

// Background bands that highlight the current step.
const bands = (plan, width) => plan.rows.map((r) => shape('rect', { class: 'band', 'data-n': r.n, x: 0, y: r.top, width, height: r.bottom - r.top }));

/**
 * Renders the diagram into box and returns show(n), which highlights step n.
 * Clicking a step calls pick with its number.
 */
export function draw(box, actors, rows, snapshots, pick) {
  const margin = gutterOf(rows);
  const plan = layout(actors, rows, box.clientWidth - margin.width);
  const heads = actors.map((a) => shape('g', { class: 'actor' },
    ...heading(a).map((words, i, all) => text(undefined, plan.x.get(a), 29 - 7 * all.length + i * SIZE.line, words, 'middle'))));
  const times = plan.rows.flatMap((r, i) => [
    ...(plan.rows[i - 1]?.n === r.n ? [] : [text('n', margin.numbers, r.y, String(r.n), 'end')]),
    ...(r.timed ? [text('time', margin.width - 8, r.y, clock(r.at), 'end')] : []),
  ]);
  const taken = snapshots.filter((s) => s.row >= 0).flatMap(({ name, row }) => {
    const y = plan.rows[row].bottom;
    return [line('taken', 0, y, plan.width, y), text('pause', 4, y - 3, name)];
  });
  const pauses = plan.rows.filter((r) => r.pause).map((r) => text('pause', 8, r.pause.y + 4, `⋯ ${r.pause.text}`));
  const groups = plan.rows.map((r) => drawRow(r, pick));
  const body = sheet('arrows', plan.width, plan.height, ...bands(plan, plan.width), ...actors.flatMap((a) => lifeline(a, plan.x.get(a), plan)), ...taken, ...pauses, ...groups);
  const gutter = sheet('times', margin.width, plan.height, ...bands(plan, margin.width), ...times);
  const corner = sheet('corner', margin.width, HEAD, text('time', margin.width - 8, 22, 'seconds', 'end'));
  box.replaceChildren(corner, sheet('heads', plan.width, HEAD, ...heads), gutter, body);
  box.scrollTo(0, 0);
  const marked = [...box.querySelectorAll('[data-n]')];
  return (n) => {
    for (const e of marked) {
      const of = Number(e.dataset.n);
      e.classList.toggle('current', of === n);
      e.classList.toggle('later', of > n);
    }
    follow(box, margin, plan.rows.filter((r) => r.n === n), groups.filter((g) => g.matches('.current')));
  };
}

// Scrolls rows into view within box, without scrolling the page.
function follow(box, margin, rows, groups) {
  if (rows.length === 0) return;
  const [top, bottom] = [rows[0].top, rows.at(-1).bottom];
  const xs = groups.map((g) => g.getBBox()).flatMap((b) => [b.x, b.x + b.width]);
  const [left, right] = [Math.min(...xs) - 4, Math.max(...xs) + 4];
  const [high, wide] = [box.clientHeight - HEAD, box.clientWidth - margin.width];
  const to = {};
  if (top < box.scrollTop || bottom > box.scrollTop + high) to.top = bottom - top > high ? top : (top + bottom - high) / 2;
  if (left < box.scrollLeft || right > box.scrollLeft + wide) to.left = right - left > wide ? left : (left + right - wide) / 2;
  box.scrollTo(to);
}
