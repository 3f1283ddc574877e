// The operator console. The token is stored per tab and sent only in the Authorization header,
// which prevents cross-site request forgery.

import { draw, lag, deadLetters, payment, results, unknown } from '/opsview.js';

const at = (id) => document.getElementById(id);
const TOKEN = 'retryproof.operator';
const POLL_MS = 5000;

class ApiError extends Error {}

async function call(path, body) {
  const options = { headers: { Authorization: `Bearer ${sessionStorage.getItem(TOKEN)}` }, credentials: 'omit', cache: 'no-store' };
  if (body !== undefined) Object.assign(options, { method: 'POST', body: JSON.stringify(body) });
  let response;
  try {
    response = await fetch(`/operator/${path}`, options);
  } catch {
    throw new ApiError('Cannot reach the server. This data may be out of date.');
  }
  const result = await response.json().catch(() => ({}));
  if (response.ok) return result;
  if (response.status === 401) {
    sessionStorage.removeItem(TOKEN);
    renderAuth();
    throw new ApiError('Invalid operator token.');
  }
  throw new ApiError(result.detail ?? `The server returned ${response.status}.`);
}

function setStatus(text, bad = false) {
  if (at('status').textContent !== text) at('status').textContent = text;
  at('status').classList.toggle('bad', bad);
}

function renderAuth() {
  const inside = sessionStorage.getItem(TOKEN) !== null;
  for (const [id, shown] of [['enter', !inside], ['inside', inside], ['leave', inside]]) at(id).hidden = !shown;
  if (!inside) {
    draw('who', 'Look up payments and resolve problems.');
    at('token').focus();
  }
  return inside;
}

// The URL fragment selects the view: #pay_… for a payment, #?text for a search, or the overview.
const shown = () => decodeURIComponent(location.hash.slice(1));
let generation = 0; // used to discard responses that a newer refresh has superseded

async function refresh(moved = false) {
  if (!renderAuth()) return;
  const [what, current] = [shown(), ++generation];
  const view = what.startsWith('?') ? 'results' : what ? 'payment' : 'overview';
  const loaders = {
    overview: () => Promise.all([call('status'), call('unknown'), call('dead-letters'), call('totals')]),
    results: () => Promise.all([call(`payments?q=${encodeURIComponent(what.slice(1))}`)]),
    payment: () => Promise.all([call(`payments/${encodeURIComponent(what)}`)]),
  };
  let got;
  try {
    got = await loaders[view]();
  } catch (e) {
    if (current === generation) setStatus(e.message, true);
    return;
  }
  if (current !== generation) return;
  if (at('status').classList.contains('bad') && !moved) setStatus('');
  if (view === 'overview') {
    lag(got[0], got[3]);
    unknown(got[1]);
    deadLetters(got[2]);
  } else if (view === 'results') results(what.slice(1), got[0]);
  else payment(got[0]);
  for (const id of ['overview', 'results', 'payment']) at(id).hidden = id !== view;
  if (moved && view !== 'overview') at(`${view}-title`).focus();
}

/** Posts an action, shows the result and refreshes the view. Returns whether it succeeded. */
async function act(path, body, done) {
  try {
    await call(path, body);
    setStatus(done);
  } catch (e) {
    setStatus(e.message, true);
    return false;
  }
  await refresh();
  return true;
}

const RECHECKING = 'Rechecking with the processor. The result will appear in a few seconds.';
const REDRIVEN = { inbox: 'Message applied.', outbox: 'Event queued for delivery.', webhook: 'Webhook queued for delivery.' };
const DISMISSED = 'Dismissed and recorded under your name.';

const part = encodeURIComponent;
const about = (of, id) => `payments/${part(of)}${id && id !== of ? `/refunds/${part(id)}` : ''}`;

at('enter').addEventListener('submit', (e) => {
  e.preventDefault();
  sessionStorage.setItem(TOKEN, at('token').value.trim());
  at('token').value = '';
  setStatus('');
  refresh().then(() => { if (!at('inside').hidden) at('name').focus(); });
});
at('leave').addEventListener('click', () => {
  sessionStorage.removeItem(TOKEN);
  location.hash = '';
  setStatus('You are signed out.');
  refresh();
});
at('search').addEventListener('submit', (e) => {
  e.preventDefault();
  const hash = `#${part(`?${at('name').value.trim()}`)}`;
  if (location.hash === hash) refresh(true);
  else location.hash = hash;
});
at('inside').addEventListener('click', (e) => {
  const { recheck, of, redrive, hop } = e.target.dataset;
  if (recheck) act(`${about(of, recheck)}/recheck`, {}, RECHECKING);
  if (redrive) act(`dead-letters/${part(hop)}/${part(redrive)}/redrive`, {}, REDRIVEN[hop] ?? DISMISSED);
});
at('recheck').addEventListener('click', () => act(`${about(shown(), at('about').value)}/recheck`, {}, RECHECKING));
at('outcome').addEventListener('change', () => {
  at('reference-line').hidden = at('outcome').value === 'VOID';
  at('reference').required = at('outcome').value === 'SUCCEEDED';
});
at('resolution').addEventListener('submit', async (e) => {
  e.preventDefault();
  const state = at('outcome').value;
  const reference = state === 'VOID' ? '' : at('reference').value.trim();
  const path = `${about(shown(), at('about').value)}/resolution`;
  const body = { state, reference, reason: at('reason').value };
  if (await act(path, body, `Resolved as ${state}.`)) e.target.reset();
});
addEventListener('hashchange', () => { setStatus(''); refresh(true); });
setInterval(() => { if (!document.hidden && !at('inside').hidden) refresh(); }, POLL_MS);
refresh(true);
