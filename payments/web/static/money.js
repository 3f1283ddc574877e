// Parses and formats amounts in minor units, without floating-point rounding.

import { decimals, dollar } from './currencies.js';

/** The minimum and maximum payment, in cents. */
export const { min: MIN, max: MAX } = dollar;

/** Parses dollars into cents. Returns undefined if the text is invalid or out of range. */
export function cents(text) {
  const m = /^\s*\$?\s*(\d{1,7})(?:[.,](\d{1,2}))?\s*$/.exec(text);
  if (!m) return undefined;
  const value = Number(m[1]) * 100 + Number((m[2] ?? '').padEnd(2, '0'));
  return value >= MIN && value <= MAX ? value : undefined;
}

/** Formats an amount given in minor units. */
export function dollars(amount, currency = 'USD') {
  if (!Number.isSafeInteger(amount)) return '–';
  const places = decimals[currency] ?? 2;
  const digits = String(Math.abs(amount)).padStart(places + 1, '0');
  const whole = digits.slice(0, digits.length - places).replace(/\B(?=(\d{3})+$)/g, ',');
  const sign = amount < 0 ? '−' : '';
  return `${sign}${currency === 'USD' ? '$' : `${currency} `}${whole}${places ? '.' : ''}${digits.slice(digits.length - places)}`;
}
