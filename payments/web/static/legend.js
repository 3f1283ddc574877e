// Explains the names in a story. The page lists only those that the branch on display uses.

const TERMS = [
  [/\b[AB]\d/, 'A1, A2, B1', 'requests to pay; the same letter is the same attempt, sent again'],
  [/\d′/, 'A1′', 'a copy of A1 that the network made'],
  [/\bC1/, 'C1', 'a request to refund'],
  [/\bK\d/, 'K1, K2', 'keys: IDs that mark requests as one payment'],
  [/\bH\d/, 'H1, H2', 'hashes of a request’s content'],
  [/\b[PS]\d/, 'P1, S1', 'snapshots of the stored state'],
  [/\b[um][12]\b/, 'u1, m1', 'a buyer and a merchant'],
  [/\b(pay|ch|re)_\d/, 'pay_7, ch_1, re_1', 'a payment, a charge and a refund'],
  [/\bevt?_\d/, 'ev_7, evt_1', 'events, from this service and from the card processor'],
  [/\bPSP/, 'PSP', 'the card processor'],
  [/\bwebhook/, 'webhook', 'the processor’s own report of a charge'],
  [/\bledger/, 'ledger', 'the database of payments'],
  [/\bresolver/, 'resolver', 'finishes payments whose outcome is unknown'],
  [/\boutbox|\brelay/, 'outbox, relay', 'a table of unsent events, and what sends them'],
  [/\binbox/, 'inbox', 'a table of events already handled'],
  [/\bw\d/, 'w1, w2', 'workers that handle events'],
  [/\bscreen|\breminder/, 'alert', 'a buzz of the phone, also when a copy replaces a notification'],
  [/\bVOID|\bvoid/, 'void', 'a key that can no longer pay'],
  [/\bsaga/, 'saga', 'steps that are undone if a later one fails'],
  [/\bsink/, 'sink', 'the table of totals that a stream job writes'],
  [/\bR\d/, 'R1, R2', 'two Regions, each with a database'],
  [/\bguard/, 'guard', 'a check that stops a duplicate'],
  [/\bhop/, 'hop', 'one step of a payment’s path'],
];

/** Returns [term, meaning] for each term in a response of GET /story/run. */
export function legendOf({ title, moral, lines, snapshots, ways = [] }) {
  const text = [
    title, moral, ...Object.keys(snapshots ?? {}),
    ...lines.flatMap((line) => [line.where, line.what]), ...ways.flatMap((way) => [way.approach, way.why]),
  ].join(' ');
  return TERMS.filter(([pattern]) => pattern.test(text)).map(([, ...entry]) => entry);
}
