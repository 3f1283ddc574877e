// The story page: runs a branch on the server and steps through its events.

import { clock, placeSnapshots, queryOf, readQuery, route, steps } from '/storyline.js';
import { draw } from '/diagram.js';
import { legendOf } from '/legend.js';
import * as tables from '/tables.js';
import { element, plain } from '/plain.js';

const at = (id) => document.getElementById(id);

// Commonly changed parameters, listed first.
const FIRST = ['amount', 'copy_at', 'client_timeout', 'deadline', 'psp_latency', 'retry_at'];

const UNITS = { s: 'seconds', 'minor units': 'cents' };

let branches = [];
let parameters = [];
let { id, changed } = readQuery(location.search);
let played; // {rows, steps, snapshots, draw, show} of the run that is shown
let step = 1;
let inFlight;
let next; // playback timer
let retry; // timer, while the server cannot be reached

const RETRY_MS = 3000;
const UNREACHABLE = 'The server cannot be reached. This page keeps trying.';

class ApiError extends Error {}

async function getJSON(path, signal) {
  const response = await fetch(path, { signal, cache: 'no-store' });
  const body = await response.json().catch(() => undefined);
  signal?.throwIfAborted(); // a newer run owns the page
  if (response.ok && body) return body;
  if (body?.detail && typeof body.detail === 'string') throw new ApiError(body.detail);
  if (response.status >= 502) throw new Error('a proxy cannot reach the server');
  throw new ApiError(`The page cannot read the server’s response (status ${response.status}). Reload it to try again.`);
}

const defaultOf = (p) => branches.find((b) => b.id === id)?.defaults?.[p.name] ?? p.default;

function drawBranches() {
  const groups = new Map();
  for (const b of branches) {
    const option = element('option', { value: b.id }, `${b.id}: ${b.title}`);
    if (!groups.has(b.group)) groups.set(b.group, element('optgroup', { label: b.group }));
    groups.get(b.group).append(option);
  }
  at('branch').replaceChildren(...groups.values());
  at('branch').value = id;
}

function drawConstants() {
  const field = (p) => element('p', {},
    element('label', { for: `c-${p.name}` }, p.name.replaceAll('_', ' ')),
    element('input', { id: `c-${p.name}`, name: p.name, inputmode: 'decimal', autocomplete: 'off', maxlength: 20, 'aria-describedby': `a-${p.name}` }),
    element('small', { id: `a-${p.name}` }, `${UNITS[p.unit] ?? p.unit}: ${p.about}`));
  const first = FIRST.map((name) => parameters.find((p) => p.name === name)).filter(Boolean);
  at('constants').replaceChildren(...new Set([...first, ...parameters]).values().map(field));
}

function fill() {
  for (const p of parameters) {
    const input = at(`c-${p.name}`);
    input.value = changed.get(p.name) ?? defaultOf(p);
    input.classList.toggle('changed', input.value !== defaultOf(p));
  }
  if (changed.size > 0) at('more').open = true;
}

function readForm() {
  changed = new Map();
  for (const p of parameters) {
    const value = at(`c-${p.name}`).value.trim();
    if (value !== defaultOf(p)) changed.set(p.name, value);
  }
}

// Shows an error in view: below the parameter that its message starts with, or else below the branch.
// The previous result goes, because it would seem to be that of the branch in the form.
function showError(error, again) {
  pause();
  played = undefined;
  at('story').classList.add('no-result');
  at('moral').textContent = '';
  if (!(error instanceof ApiError)) {
    retry = setTimeout(again, RETRY_MS);
    if (at('trouble').textContent === UNREACHABLE) return;
  }

  const wrong = parameters.find((p) => error.message.startsWith(`${p.name} `) || error.message.startsWith(`${p.name}:`));
  const input = at(wrong ? `c-${wrong.name}` : 'branch');
  input.parentElement.after(at('trouble'));
  at('trouble').textContent = error instanceof ApiError ? plain(error.message) : UNREACHABLE;
  if (wrong) {
    input.setAttribute('aria-invalid', 'true');
    at('more').open = true;
    input.focus();
  }
  at('trouble').scrollIntoView({ block: 'center' });
}

async function run() {
  inFlight?.abort();
  clearTimeout(retry);
  const mine = new AbortController();
  inFlight = mine;
  at('story').setAttribute('aria-busy', 'true');
  if (at('trouble').textContent !== UNREACHABLE) at('trouble').textContent = '';
  for (const input of document.querySelectorAll('[aria-invalid]')) input.removeAttribute('aria-invalid');
  const query = queryOf(id, changed);
  try {
    const result = await getJSON(`/story/run?${query}`, mine.signal);
    const fix = await fixOf(result, mine.signal);
    history.replaceState(null, '', `?${query}`);
    fill();
    show(result, fix);
  } catch (error) {
    if (mine.signal.aborted) return;
    showError(error, run);
  }
  if (inFlight === mine) at('story').setAttribute('aria-busy', 'false');
}

// Returns the figure with the guard in place. If another branch shows it, that runs with the same parameters.
async function fixOf(r, signal) {
  if (!r.fixed_by) return r.fixed_figure && { figure: r.fixed_figure };
  const link = { id: r.fixed_by, query: queryOf(r.fixed_by, changed) };
  try {
    const { figure, harm } = await getJSON(`/story/run?${link.query}`, signal);
    return { ...link, figure, failed: harm !== 'none' };
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    return { ...link, figure: 'not run', failed: true, why: error.message };
  }
}

function show(r, fix) {
  pause();
  at('story').classList.remove('no-result');
  at('trouble').textContent = '';
  at('moral').before(at('trouble'));
  at('branch').value = r.id;
  at('moral').textContent = r.moral;
  tables.terms(legendOf(r));
  tables.figures(r, fix);
  tables.finalCount(r);
  tables.responses(r.answers);
  tables.checks(r.checks);
  tables.ways(r.ways);
  const rows = route(r.actors, r.lines);
  const snapshots = placeSnapshots(r.snapshots, rows);
  played = { rows, steps: steps(rows), snapshots };
  at('picture').hidden = rows.length === 0;
  at('holds').hidden = snapshots.length === 0;
  tables.events(rows, stepTo);
  tables.snapshotButtons(snapshots, rows, stepTo);
  played.draw = () => drawDiagram(r.actors, rows, snapshots);
  played.show = played.draw();
  at('slider').max = Math.max(1, played.steps.length);
  step = 0;
  stepTo(1);
}

// Draws the diagram beside the snapshots or, if its columns do not fit there, above them.
function drawDiagram(actors, rows, snapshots) {
  const box = at('diagram');
  at('story').classList.toggle('alone', snapshots.length === 0);
  const mark = draw(box, actors, rows, snapshots, stepTo);
  if (box.scrollWidth <= box.clientWidth) return mark;
  at('story').classList.add('alone');
  return draw(box, actors, rows, snapshots, stepTo);
}

function stepTo(n) {
  const to = Math.min(Math.max(1, n), played?.steps.length ?? 0);
  if (to < 1 || to === step) return;
  step = to;
  const s = played.steps[step - 1];
  const head = `Event ${s.n} of ${played.steps.length}, at ${clock(s.at)} s. `;
  at('now').replaceChildren(element('b', {}, head), s.words);
  at('slider').value = step;
  at('slider').setAttribute('aria-valuetext', head + s.words);
  played.show(s.n);
  tables.currentEvent(s.n);
  tables.snapshot(played.snapshots, played.rows, s.n);
}

// Advances automatically, allowing more time for longer descriptions.
function play() {
  const { length } = at('now').textContent;
  at('play').textContent = 'Pause';
  next = setTimeout(() => {
    stepTo(step + 1);
    if (step < played.steps.length) play();
    else pause();
  }, 1000 + 40 * length);
}

function pause() {
  clearTimeout(next);
  next = undefined;
  at('play').textContent = 'Play';
}

const KEYS = { ArrowLeft: () => step - 1, ArrowRight: () => step + 1, Home: () => 1, End: () => Infinity };

function listen() {
  let width = innerWidth; // a phone's height changes as it scrolls
  addEventListener('resize', () => {
    if (!played || width === innerWidth) return;
    width = innerWidth;
    played.show = played.draw();
    played.show(played.steps[step - 1]?.n);
  });
  for (const box of document.querySelectorAll('.wide')) { // allow keyboard scrolling
    box.tabIndex = 0;
    box.role = 'group'; // the section around it is the landmark
    box.ariaLabel = box.parentElement.querySelector('h2').textContent;
  }
  at('choose').addEventListener('submit', (e) => { e.preventDefault(); readForm(); run(); });
  at('choose').addEventListener('reset', (e) => { e.preventDefault(); changed = new Map(); fill(); run(); });
  at('branch').addEventListener('change', () => { readForm(); id = at('branch').value; fill(); run(); });
  at('play').addEventListener('click', () => {
    if (next) return pause();
    if (step === played?.steps.length) stepTo(1);
    play();
  });
  for (const type of ['input', 'click', 'keydown']) { // any interaction pauses playback
    document.addEventListener(type, (e) => { if (e.target !== at('play')) pause(); }, { capture: true });
  }
  at('slider').addEventListener('input', () => stepTo(Number(at('slider').value)));
  for (const [button, to] of [['first', KEYS.Home], ['back', KEYS.ArrowLeft], ['next', KEYS.ArrowRight], ['last', KEYS.End]]) {
    at(button).addEventListener('click', () => stepTo(to()));
  }
  document.addEventListener('keydown', (e) => {
    const to = KEYS[e.key];
    if (!to || !played || e.ctrlKey || e.altKey || e.metaKey || e.shiftKey || e.target.closest('input, select, summary, .wide')) return;
    e.preventDefault();
    stepTo(to());
  });
}

async function start() {
  try {
    ({ branches, parameters } = await getJSON('/story/branches'));
  } catch (error) {
    showError(error, start);
    at('story').setAttribute('aria-busy', 'false');
    return;
  }
  changed = new Map([...changed].filter(([name]) => parameters.some((p) => p.name === name))); // without utm_source and the like
  drawBranches();
  drawConstants();
  fill();
  listen();
  await run();
}

await start();
