// Renders the payment's path. Every mark comes from observed counts: playback only delays it.

import { judge, summarize } from '/messages.js';
import { text, write } from '/view.js';

const BEAT_MS = 550; // how long a repeat, and then its guard, is shown
const PATIENCE = 30; // beats without the expected count, after which playback ends

const items = [...document.getElementById('path').children];
const reducedMotion = matchMedia('(prefers-reduced-motion: reduce)');

let rows = [];
let harmed = false;
let playback; // {at, arrived, waited, timer}

const stateOf = (item) => judge(item.dataset.hop, rows, harmed);

/** Renders each hop's counts. If the order was charged more than once, they sum its payments. */
export function show(hops = [], chargedAgain = false) {
  rows = hops;
  harmed = chargedAgain;
  draw();
}

/** Reveals the hops one at a time, each once its repeat has been counted. */
export function play() {
  stop();
  if (reducedMotion.matches) return;
  playback = { at: 0, arrived: false, waited: 0, timer: setInterval(beat, BEAT_MS) };
  items[0].closest('section').scrollIntoView({ block: 'nearest', behavior: 'smooth' }); // on a phone
  draw();
}

export function stop() {
  clearInterval(playback?.timer);
  playback = undefined;
}

function beat() {
  const item = items[playback.at];
  const state = stateOf(item);
  const absorbed = playback.arrived && state === 'absorbed';
  if (absorbed || item.querySelector('input').disabled) {
    Object.assign(playback, { at: playback.at + 1, arrived: false, waited: 0 });
  } else {
    playback.arrived = state !== '';
    playback.waited++;
  }
  if (playback.at === items.length || playback.waited > PATIENCE) stop();
  draw();
}

function draw() {
  for (const [i, item] of items.entries()) {
    const { hop } = item.dataset;
    const current = playback?.at === i;
    const revealed = !playback || i < playback.at || (current && playback.arrived);
    const state = current ? 'repeat' : stateOf(item);
    item.dataset.state = revealed ? state : '';
    item.classList.toggle('current', current);
    write(item.querySelector('.seen'), revealed ? summarize(hop, rows.find((r) => r.hop === hop)?.counts).words : '');
  }
  text('path-status', caption());
}

function caption() {
  if (playback) return `Step ${playback.at + 1} of ${items.length}: ${items[playback.at].querySelector('i').textContent}`;
  if (harmed) return 'Each key is a new payment.';
  const n = items.filter((item) => item.dataset.state === 'absorbed').length;
  return n > 0 ? `Repeats stopped at ${n} of ${items.length} steps.` : 'Each fault happens once.';
}
