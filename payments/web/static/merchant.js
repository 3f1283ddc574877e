// Shows the balance and today's totals of the merchant in the form.

import { dollars } from '/money.js';
import { text } from '/view.js';

const responses = new Map(); // by path, so that a late one cannot show under another merchant

const selected = () => document.getElementById('payee').value;
const pathsOf = (id) => [`/merchants/${id}/balance`, `/merchants/${id}/totals`];

export function drawMerchant() {
  const id = selected();
  const [balance, totals] = pathsOf(id).map((path) => responses.get(path));
  text('balance', balance ? `${dollars(balance.balance, balance.currency)} (${id})` : '–');
  const today = totals?.totals?.filter((day) => day.day === totals.today) ?? [];
  text('today', today.map((day) => dollars(day.total, day.currency)).join(', ') || '–');
}

/** Reads both with get(path, caller). One that fails keeps its value. */
export function refreshMerchant(get) {
  const id = selected();
  return Promise.allSettled(pathsOf(id).map(async (path) => {
    responses.set(path, await get(path, id));
    drawMerchant();
  }));
}
