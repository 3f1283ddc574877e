// The checkout page. It runs unchanged with Stripe.js and with emulator.js.
// It never infers a payment's outcome: after every step, it shows what the shop's server reports.

const byId = (id) => document.getElementById(id);
const form = byId('checkout');
const status = byId('status');
const order = location.pathname.split('/').pop();

const MESSAGES = {
  UNPAID: '',
  SENDING: 'Paying…',
  PROCESSING: 'We are checking your payment. You can safely reload this page.',
  REQUIRES_ACTION: 'Your bank is waiting for you to confirm this payment. You can also cancel it, or pay with another card.',
  SUCCEEDED: 'Paid. Thank you for your order!',
};

// Other decline codes, such as stolen_card, must not be shown to the buyer.
const REASONS = {
  canceled: 'The payment was canceled.',
  expired: 'The payment timed out.',
  insufficient_funds: 'The card has insufficient funds.',
  payment_intent_authentication_failure: 'Your bank could not confirm the payment.',
};

if (!window.Stripe) {
  status.textContent = 'The card form could not be loaded. Please reload the page.';
  throw new Error('Stripe.js did not load');
}

const stripe = Stripe(form.dataset.key);
const elements = stripe.elements({
  mode: 'payment',
  amount: Number(form.dataset.amount),
  currency: 'usd',
  paymentMethodTypes: ['card'], // must match the service's PaymentIntents
});
elements.create('payment').mount('#payment-element');

let busy = false;
let canceling = false;

async function pay() {
  const validation = await elements.submit();
  if (validation.error) {
    status.textContent = validation.error.message;
    return;
  }

  const { confirmationToken, error } = await stripe.createConfirmationToken({ elements });
  if (error) {
    status.textContent = error.message;
    return;
  }

  // Store the token before sending it, so that a reload can look up this attempt.
  sessionStorage.setItem(order, confirmationToken.id);
  show({ state: 'SENDING' });
  await post('/checkout', { item: 'tea', buyer: `guest-${order}` });
  await finish();
}

// Shows the payment's outcome, after a 3-D Secure challenge if the bank requires one.
async function finish() {
  const payment = await refresh();
  if (payment.state !== 'REQUIRES_ACTION') return;

  try {
    await stripe.handleNextAction({ clientSecret: payment.client_secret });
  } finally {
    await refresh(); // it throws if another tab has just ended the challenge
  }
}

// Polls until the order's payment has ended or needs the buyer, and returns it.
async function refresh() {
  for (;;) {
    const payment = await post(canceling ? '/cancel' : '/status');
    const stillCanceling = canceling && payment.state === 'REQUIRES_ACTION';
    if (payment.state !== 'PROCESSING' && !stillCanceling) {
      canceling = false;
      show(payment);
      return payment;
    }

    show({ state: 'PROCESSING' });
    await new Promise((resolve) => setTimeout(resolve, 1000));
  }
}

async function post(path, fields) {
  try {
    const response = await fetch(path, {
      method: 'POST',
      headers: { 'Content-Type': 'application/json' },
      body: JSON.stringify({ order, confirmation_token: sessionStorage.getItem(order), ...fields }),
      signal: AbortSignal.timeout(15_000),
    });
    if (response.ok) return await response.json();
  } catch {
    // The request may have taken effect, so this is not a failed payment.
  }
  return { state: 'PROCESSING' };
}

function show({ state, decline_code: code }) {
  const focused = document.activeElement;
  form.hidden = state === 'SUCCEEDED';
  byId('again').hidden = state !== 'SUCCEEDED';
  byId('resume').hidden = state !== 'REQUIRES_ACTION';
  byId('cancel').hidden = state !== 'REQUIRES_ACTION' && state !== 'PROCESSING';

  const reason = REASONS[code] ?? (code ? 'The card was declined.' : 'The payment did not go through.');
  const message = MESSAGES[state] ?? `${reason} You were not charged. Try again, or use another card.`;
  status.dataset.state = state;
  if (status.textContent !== message) status.textContent = message; // screen readers announce each write
  if (focused.closest('[hidden]')) status.focus();
}

// Runs one step at a time, which ignores a double click. A disabled button would lose the keyboard's focus.
async function run(step) {
  if (busy) return;
  busy = true;
  byId('pay').setAttribute('aria-disabled', 'true');
  try {
    await step();
  } finally {
    busy = false;
    byId('pay').removeAttribute('aria-disabled');
  }
}

form.addEventListener('submit', (event) => {
  event.preventDefault();
  run(pay);
});
byId('resume').addEventListener('click', () => run(finish));
byId('cancel').addEventListener('click', () => {
  canceling = true; // if a step is running, its next poll cancels
  run(refresh);
});
run(refresh);
