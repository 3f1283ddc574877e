// Fault injection for the phone demo: a fetch wrapper, a header for the later hops, and two server-side switches.

import { NotSentError } from '/js/retryproof.js';

const box = (id) => document.getElementById(id);

/** `on` reads a switch. `take` reads and resets a single-use switch. */
export const on = (id) => box(id).checked;
export function take(id) {
  const was = on(id);
  box(id).checked = false;
  if (was) markUsed(id);
  return was;
}

/** Marks a fault as used on the displayed order, until clearUsed is called. */
export function markUsed(id) { box(id)?.parentElement.classList.add('used'); }
export const usedFaults = () => [...document.querySelectorAll('.used input')].map((input) => input.id);
export function clearUsed() {
  for (const label of document.querySelectorAll('.used')) label.classList.remove('used');
}

/** Turns on the fault of every hop. */
export function breakEveryHop() {
  for (const input of document.querySelectorAll('#path input:enabled')) input.checked = true;
}

/** Resets the switches of the server's hops, and returns the headers that request their faults and `more`. */
export function takeHeaders(more) {
  const names = [...document.querySelectorAll('[data-server]')].map((input) => input.id).filter(take).concat(more);
  return names.length > 0 ? { 'demo-faults': names.join() } : {};
}

const LATE_MS = 1500; // time to read the previous result
const held = []; // delayed requests
let onRelease = () => () => {};
let onLost = () => {};

/**
 * Sets the function that is called when a request sets out that will release the held ones. It returns the
 * listener for their responses: {key, status, code, replayed}, or only {key} if there is none.
 */
export function whenReleased(listen) { onRelease = listen; }

/** Sets the listener for dropped responses, called with the key and body. */
export function whenLost(report) { onLost = report; }

/** Calls fetch with the selected faults. A held request is sent after the next one completes. */
export async function faultyFetch(url, init) {
  if (on('offline')) throw new NotSentError();
  if (!url.endsWith('/resolve') && take('hold')) {
    held.push({ url, init });
    throw new DOMException('request held by fault injection', 'TimeoutError');
  }
  const released = held.splice(0);
  const report = onRelease();
  try {
    return await sent(url, init);
  } finally {
    for (const late of released) setTimeout(() => arrive(late).then(report), LATE_MS);
  }
}

/** Posts a request and discards its response. It throws if the server cannot be reached. */
export async function sendAndLose(url, headers, body) {
  box('lose').checked = false;
  markUsed('lose');
  await fetch(url, {
    method: 'POST',
    headers: { 'content-type': 'application/json', ...headers },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(30_000),
  });
}

async function arrive({ url, init }) {
  const key = init.headers['idempotency-key'];
  const response = await fetch(url, { ...init, signal: undefined }).catch(() => undefined);
  if (!response) return { key };
  const body = await response.json().catch(() => undefined);
  return { key, status: response.status, code: body?.code, replayed: response.headers.get('idempotency-replayed') === 'true' };
}

async function sent(url, init) {
  const kill = take('kill');
  const lose = take('lose');
  if (!kill && !lose) return fetch(url, init);
  // The request must arrive even if the client times out or the page reloads.
  const leaving = fetch(url, { ...init, signal: undefined, keepalive: true });
  if (kill) {
    setTimeout(() => location.reload(), 250);
    return new Promise(() => {});
  }
  const response = await leaving;
  onLost(init.headers['idempotency-key'], await response.json().catch(() => ({})));
  throw new DOMException('response dropped by fault injection', 'TimeoutError');
}

/**
 * Binds the "psp" and "slow" switches to the server. Returns a refresh function that picks up
 * server restarts and changes from other tabs.
 */
export function bindServerFaults(report) {
  const ids = ['psp', 'slow'];
  let changes = 0; // incremented when an update starts or ends, to detect stale reads
  let changing = 0;
  let known = {};
  let absent = false;
  const show = (state) => {
    known = state;
    box('psp').checked = state.lose_psp_reply === true;
    box('slow').checked = state.slow === true;
  };
  const request = async (init) => {
    const response = await fetch('/phone/faults', { ...init, cache: 'no-store', signal: AbortSignal.timeout(5000) });
    if (!response.ok) throw Object.assign(new Error(`status ${response.status}`), { status: response.status });
    return response.json();
  };
  const change = async () => {
    changes++;
    changing++;
    try {
      known = await request({
        method: 'POST',
        headers: { 'content-type': 'application/json' },
        body: JSON.stringify({ lose_psp_reply: on('psp'), slow: on('slow') }),
      });
      report('');
    } catch (error) {
      report(`Could not update the fault (${error.message}).`);
    }
    changes++;
    changing--;
    if (changing === 0) show(known);
  };
  const refresh = async () => {
    if (absent || changing > 0) return;
    const before = changes;
    try {
      const state = await request();
      if (changes !== before) return;
      show(state);
      report('');
    } catch (error) {
      if (error.status !== 404) return; // keep the last known state during an outage
      absent = true;
      for (const id of [...ids, 'webhook', 'unknown']) { box(id).checked = false; box(id).disabled = true; }
      report('Processor faults are not available on this server.');
    }
  };
  for (const id of ids) box(id).addEventListener('change', change);
  return refresh;
}
