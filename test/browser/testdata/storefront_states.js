// Runs in the storefront's page, and checks every state of an order with every state of a request.

const element = (id) => document.getElementById(id);
const respond = (status, body) => async () => ({ ok: status === 200, status, json: async () => body });
const hang = () => new Promise(() => {});
const cut = () => Promise.reject(new TypeError('Failed to fetch'));

// The responses need no I/O, so the page has handled them before the next task.
const nextTask = () => scheduler.postTask(() => {});

// What the page must say of each state of an order, of each failure, and of each state of a request.
const STATES = {
  open: /No payment|not charged|started a payment|Unless you have paid since|Too many/,
  processing: /not complete yet/,
  paid: /^Paid/,
  canceled: /^Canceled/,
  expired: /^Expired/,
};
const FAILURES = { '': /No payment/, declined: /declined/, not_made: /could not be made/ };
const REQUESTS = {
  none: {},
  'in flight': { click: hang, want: /…$/ },
  rejected: { click: respond(400, { code: 'invalid', detail: 'it is wrong' }), want: /: it is wrong\.$/, yieldsToPayment: true },
  unexplained: { click: respond(429, {}), want: /safely click again/, yieldsToPayment: true },
  'rate-limited': { click: respond(429, null), read: respond(429, { title: 7 }), want: /not known yet/ },
  unconfirmed: { click: cut, want: /safely click again/, yieldsToPayment: true },
  unreachable: { click: cut, read: cut, want: /not known yet/ },
};

function* orders(states, failures) {
  for (const state of states) {
    const unfinished = state === 'open' || state === 'processing';
    for (const failure of failures) {
      for (const open of [0, 1, 5]) {
        for (const refund of unfinished ? [''] : ['', 'pending', 'done', 'failed']) {
          if (!unfinished && (open === 5 || (failure && refund))) continue;
          const extras = refund ? [{ id: 'pi_1', refund }] : [];
          yield { state, item: 'tea', cents: 1200, failure, open_payments: open, too_many: open === 5, extra_payments: extras };
        }
      }
    }
  }
}

// Opens the order's page anew, and makes the request with the given button.
async function play(order, stripeWorks, request, button) {
  const read = respond(200, order);
  window.fetch = (path) => (path.endsWith('/settle') && !stripeWorks ? respond(503, {})() : read());
  dispatchEvent(new Event('pagehide'));
  dispatchEvent(new Event('pageshow'));
  await nextTask();
  if (!request.click) return;

  window.fetch = (_, { method }) => (method === 'POST' ? request.click() : (request.read ?? read)());
  element(button).onclick(); // even if it is disabled, because the order may change during a click
  await nextTask();
}

function problemWith(order, stripeWorks, request, button) {
  if (!STATES[order.state] || !FAILURES[order.failure]) return 'the state has no message';
  const text = element('state').textContent;
  const unfinished = order.state === 'open' || order.state === 'processing';
  const unchecked = unfinished && order.open_payments > 0 && !stripeWorks;
  const yields = request.yieldsToPayment && button === 'charge' && (unchecked || order.state === 'processing');
  const aboutRequest = unfinished && request.want && !yields;
  const certainlyUnpaid = order.state === 'open' && !order.open_payments && !aboutRequest;

  let want = STATES[order.state];
  if (certainlyUnpaid) want = FAILURES[order.failure];
  if (order.state === 'open' && order.open_payments === 1 && order.failure) want = FAILURES[order.failure];
  if (unchecked) want = /cannot be checked/;
  if (aboutRequest) want = request.want;

  if (!want.test(text) || /undefined|voucher/.test(text)) return `want ${want}`;
  if (text.includes('not charged') !== (certainlyUnpaid && order.failure !== '')) return 'it is wrong about the money';
  if (text.includes('been refunded') !== (order.extra_payments[0]?.refund === 'done')) return 'it is wrong about the refund';
  if (/do not pay again/.test(text) && /click again|another card/.test(text)) return 'it contradicts itself';
  if (!unfinished && /cannot be/.test(text)) return 'it doubts an order that has ended';
  const mayPay = !element('pay').hidden && !element('pay').disabled;
  if (mayPay !== (order.state === 'open' && !order.too_many)) return 'the buttons to pay are wrong';
  if (element('cancel').hidden === unfinished) return 'the button to cancel is wrong';
  return document.querySelectorAll('[role=status], [role=alert]').length === 1 ? '' : 'there are several messages';
}

async function checkEveryState(states, failures) {
  for (const order of orders(states, failures)) {
    for (const stripeWorks of [true, false]) {
      for (const [name, request] of Object.entries(REQUESTS)) {
        for (const button of request.click ? ['charge', 'cancel'] : ['']) {
          await play(order, stripeWorks, request, button);
          const problem = problemWith(order, stripeWorks, request, button);
          if (problem) throw new Error(`${JSON.stringify({ ...order, stripeWorks, button })}, ${name}: "${element('state').textContent}"; ${problem}`);
        }
      }
    }
  }
}
