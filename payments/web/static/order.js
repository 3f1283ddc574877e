// Tracks the displayed order on the server. The journal cannot tell how often an order was paid: it
// lacks the keys of other devices, and those that were cleared.

import { sumHops } from './messages.js';
import { dollars } from './money.js';

const MAX_TABLES = 10; // an order with more payments has no summed path

/** Returns the order number after id. */
export function following(id) {
  const m = /^(.*?)(\d{1,9})$/.exec(id);
  return m ? `${m[1]}${Number(m[2]) + 1}` : `${id}-2`;
}

/**
 * Returns how much is left to refund, given the response of GET /payments/{id}. Its sum of refunds includes
 * pending ones. The processor declines any refund of a disputed charge, even if only a part is disputed.
 */
export const leftToRefund = ({ amount, refunded = 0, disputed = 0 }) => (disputed > 0 ? 0 : amount - refunded);

/** Returns the server's record of the refund that a journal entry has made, if it is among refunds. */
export const refundMadeBy = (entry, refunds = []) => refunds.find((r) => r.id === entry?.response?.body?.id);

/**
 * Returns the state of the button "Refund". own is the journal's entry for the phone's refund, if it has one.
 * Only the server can show that money was refunded, because a bank can return a refund after its success.
 */
export function refundButton(payment, refunds = [], own) {
  const ended = (label) => ({ label, enabled: false });
  const left = leftToRefund(payment);
  const made = refundMadeBy(own, refunds);

  if (own?.state === 'pending') return { label: 'Refund again', enabled: true };
  if (left > 0 && !['done', 'declined'].includes(own?.state)) return { label: `Refund ${dollars(left)}`, enabled: true };
  if (refunds.some((r) => r.state === 'PROCESSING')) return ended('Refund pending');
  if (payment.refunded >= payment.amount) return ended('Refunded');
  if (made?.state === 'REVERSED') return ended('Refund returned');
  if (payment.refunded > 0) return ended('Partly refunded');
  if (payment.disputed > 0) return ended('Disputed');
  return ended(own?.state === 'done' ? 'Refund sent' : 'Not refunded');
}

/** Adds what only the phone can count to a hop table. */
export function withPhoneCounts(hops, sends, shown) {
  const onPhone = { phone: sends && { sends }, 'push provider': { shown } };
  return hops.map((h) => ({ ...h, counts: { ...h.counts, ...onPhone[h.hop] } }));
}

/** One buyer's order from one merchant. */
export class Order {
  outcome; // the response of GET /phone/order
  hops; // the summed hop tables, if the order was charged more than once
  stale = false;
  #started = 0;
  #shown = 0;

  constructor(buyer, merchant, id) {
    this.buyer = buyer;
    this.id = id;
    this.url = `/phone/order?${new URLSearchParams({ order_id: id, merchant_id: merchant })}`;
  }

  equals(other) { return this.buyer === other?.buyer && this.url === other.url; }

  /** Reads the order with get(path, caller). A response that a newer one has overtaken is ignored. */
  async refresh(get) {
    if (this.id === '') return;
    const turn = ++this.#started;
    const read = await this.#read(get).catch(() => ({ stale: true }));
    if (turn < this.#shown) return;
    this.#shown = turn;
    Object.assign(this, read);
  }

  /** Reports whether the server has a payment for the order. If it cannot be reached, nothing is paid now either. */
  isUsed(get) {
    return get(this.url, this.buyer).then((outcome) => outcome?.payments?.length > 0, () => false);
  }

  async #read(get) {
    const outcome = await get(this.url, this.buyer);
    if (!Array.isArray(outcome.payments)) throw new TypeError('the response is not an order');
    const summed = outcome.charges > 1 && outcome.payments.length <= MAX_TABLES ? outcome.payments : [];
    const tables = await Promise.all(summed.map((id) => get(`/payments/${encodeURIComponent(id)}/hops`, this.buyer)));
    return { outcome, hops: sumHops(tables.map((t) => t.hops)), stale: false };
  }
}
