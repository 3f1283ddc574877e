// Amounts as the card processor counts them, read and shown without floating point.

import { decimals, dollar } from './currencies.js';

/** The fewest and the most cents that one payment may have. */
export const { min: LEAST, max: MOST } = dollar;

/** Reads dollars as whole cents; undefined when it is no amount that can be charged. */
export function cents(text) {
  const m = /^\s*\$?\s*(\d{1,7})(?:[.,](\d{1,2}))?\s*$/.exec(text);
  if (!m) return undefined;
  const value = Number(m[1]) * 100 + Number((m[2] ?? '').padEnd(2, '0'));
  return value >= LEAST && value <= MOST ? value : undefined;
}

/** Shows an amount in the processor's unit of its currency. */
export function dollars(amount, currency = 'USD') {
  if (!Number.isSafeInteger(amount)) return '–';
  const places = decimals[currency] ?? 2;
  const digits = String(Math.abs(amount)).padStart(places + 1, '0');
  const whole = digits.slice(0, digits.length - places).replace(/\B(?=(\d{3})+$)/g, ',');
  const sign = amount < 0 ? '−' : '';
  return `${sign}${currency === 'USD' ? '$' : `${currency} `}${whole}${places ? '.' : ''}${digits.slice(digits.length - places)}`;
}
