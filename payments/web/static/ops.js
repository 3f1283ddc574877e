// The operators' console: asks the operators' API with the token of the tab, and shows what it says.
// The token goes into the Authorization header only, so that no other site's page can use it.

import { draw, lag, parked, payment, results, unknown } from '/opsview.js';

const at = (id) => document.getElementById(id);
const TOKEN = 'retryproof.operator';
const EVERY = 5000; // ms between two looks

class Refusal extends Error {}

async function call(path, body) {
  const options = { headers: { Authorization: `Bearer ${sessionStorage.getItem(TOKEN)}` }, credentials: 'omit', cache: 'no-store' };
  if (body !== undefined) Object.assign(options, { method: 'POST', body: JSON.stringify(body) });
  let answer;
  try {
    answer = await fetch(`/operator/${path}`, options);
  } catch {
    throw new Refusal('The server does not answer. What you see may be old.');
  }
  const said = await answer.json().catch(() => ({}));
  if (answer.ok) return said;
  if (answer.status === 401) {
    sessionStorage.removeItem(TOKEN);
    enter();
    throw new Refusal('The server does not know this token.');
  }
  throw new Refusal(said.detail ?? `The server answered ${answer.status}.`);
}

function say(words, bad = false) {
  if (at('said').textContent !== words) at('said').textContent = words;
  at('said').classList.toggle('bad', bad);
}

function enter() {
  const inside = sessionStorage.getItem(TOKEN) !== null;
  for (const [id, shown] of [['enter', !inside], ['inside', inside], ['leave', inside]]) at(id).hidden = !shown;
  if (!inside) {
    draw('who', 'What needs a person, and what became of a payment.');
    at('token').focus();
  }
  return inside;
}

// The address says what is shown: #pay_… a payment, #?text a search, and else the overview.
const shown = () => decodeURIComponent(location.hash.slice(1));
let looks = 0; // an answer that a later look has overtaken is not shown

async function look(moved = false) {
  if (!enter()) return;
  const [what, mine] = [shown(), ++looks];
  const view = what.startsWith('?') ? 'results' : what ? 'payment' : 'overview';
  const ask = {
    overview: () => Promise.all([call('status'), call('unknown'), call('dead-letters'), call('totals')]),
    results: () => Promise.all([call(`payments?q=${encodeURIComponent(what.slice(1))}`)]),
    payment: () => Promise.all([call(`payments/${encodeURIComponent(what)}`)]),
  };
  let got;
  try {
    got = await ask[view]();
  } catch (e) {
    if (mine === looks) say(e.message, true);
    return;
  }
  if (mine !== looks) return;
  if (at('said').classList.contains('bad') && !moved) say('');
  if (view === 'overview') {
    lag(got[0], got[3]);
    unknown(got[1]);
    parked(got[2]);
  } else if (view === 'results') results(what.slice(1), got[0]);
  else payment(got[0]);
  for (const id of ['overview', 'results', 'payment']) at(id).hidden = id !== view;
  if (moved && view !== 'overview') at(`${view}-title`).focus();
}

/** Does something, says what came of it, and looks again at once. */
async function act(path, body, done) {
  try {
    await call(path, body);
    say(done);
  } catch (e) {
    say(e.message, true);
    return false;
  }
  await look();
  return true;
}

const part = encodeURIComponent;
const about = (of, id) => `payments/${part(of)}${id && id !== of ? `/refunds/${part(id)}` : ''}`;

at('enter').addEventListener('submit', (e) => {
  e.preventDefault();
  sessionStorage.setItem(TOKEN, at('token').value.trim());
  at('token').value = '';
  say('');
  look().then(() => { if (!at('inside').hidden) at('name').focus(); });
});
at('leave').addEventListener('click', () => {
  sessionStorage.removeItem(TOKEN);
  location.hash = '';
  say('You are signed out.');
  look();
});
at('search').addEventListener('submit', (e) => {
  e.preventDefault();
  const hash = `#${part(`?${at('name').value.trim()}`)}`;
  if (location.hash === hash) look(true);
  else location.hash = hash;
});
at('inside').addEventListener('click', (e) => {
  const { ask, of, redrive, hop } = e.target.dataset;
  if (ask) act(`${about(of, ask)}/recheck`, {}, 'The processor is being asked again. The answer shows here within seconds.');
  if (redrive) act(`dead-letters/${part(hop)}/${part(redrive)}/redrive`, {}, hop === 'inbox' ? 'It is applied.' : hop === 'outbox' ? 'It is on its way again.' : 'It is off the list, with your name.');
});
at('ask').addEventListener('click', () => act(`${about(shown(), at('about').value)}/recheck`, {}, 'The processor is being asked again. The answer shows here within seconds.'));
at('outcome').addEventListener('change', () => {
  at('reference-line').hidden = at('outcome').value === 'VOID';
  at('reference').required = at('outcome').value === 'SUCCEEDED';
});
at('verdict').addEventListener('submit', async (e) => {
  e.preventDefault();
  const state = at('outcome').value;
  const reference = state === 'VOID' ? '' : at('reference').value.trim();
  if (await act(`${about(shown(), at('about').value)}/resolution`, { state, reference, reason: at('reason').value }, `Decided: it is ${state}.`)) e.target.reset();
});
addEventListener('hashchange', () => { say(''); look(true); });
setInterval(() => { if (!document.hidden && !at('inside').hidden) look(); }, EVERY);
look(true);
