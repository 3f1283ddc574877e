// Stands in for the part of Stripe.js that checkout.js uses, when the shop has no Stripe key.

window.Stripe = () => {
  const CARD_FORM = `
    <label for="card">Test card</label>
    <select id="card" aria-describedby="card-hint">
      <option value="pm_card_visa">Visa 4242: succeeds</option>
      <option value="pm_card_authenticationRequired">Visa 3184: needs 3-D Secure</option>
      <option value="pm_card_visa_chargeDeclinedInsufficientFunds">Visa 9995: is declined</option>
      <option value="pm_card_createDispute">Visa 0259: is disputed later</option>
    </select>
    <p id="card-hint" class="hint">This is the emulator. With a Stripe key, the Payment Element appears here.</p>`;

  const CHALLENGE = `
    <dialog aria-labelledby="challenge-title">
      <h2 id="challenge-title">Emulated 3-D Secure</h2>
      <p>Your bank wants you to confirm this payment. To abandon it, reload the page.</p>
      <form method="dialog" class="actions">
        <button id="fail" value="fail">Fail</button>
        <button id="pass" value="pass" class="primary">Complete</button>
      </form>
    </dialog>`;

  function mount(selector) {
    document.querySelector(selector).innerHTML = CARD_FORM;
  }

  async function createConfirmationToken() {
    const unique = crypto.randomUUID().replaceAll('-', '');
    return { confirmationToken: { id: `ctoken_${unique}_${document.getElementById('card').value}` } };
  }

  async function handleNextAction({ clientSecret }) {
    document.body.insertAdjacentHTML('beforeend', CHALLENGE);
    const dialog = document.body.lastElementChild;
    const choice = new Promise((resolve) => {
      dialog.addEventListener('submit', (event) => resolve(event.submitter.value));
      dialog.addEventListener('cancel', () => resolve('fail'));
    });
    dialog.showModal();

    const result = await choice;
    const body = JSON.stringify({ client_secret: clientSecret, result });
    const response = await fetch('/emulator/challenges', { method: 'POST', body }).finally(() => dialog.remove());
    return response.ok && result === 'pass' ? {} : { error: { message: 'The authentication failed.' } };
  }

  return {
    elements: () => ({ create: () => ({ mount }), submit: async () => ({}) }),
    createConfirmationToken,
    handleNextAction,
  };
};
