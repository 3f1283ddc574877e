// Subscribes to Web Push notifications if the server supports them.

const DEVICE = 'retryproof-device';

// Returns a device ID that lasts until site data is cleared.
function device() {
  let id = localStorage.getItem(DEVICE);
  if (!id) localStorage.setItem(DEVICE, id = `web-${crypto.randomUUID()}`);
  return id;
}

/**
 * Sets up the subscribe button. `report` shows a status message, and `headers` returns the
 * user's credentials. Call the returned function when the user changes.
 */
export async function offer(button, report, headers) {
  if (!navigator.serviceWorker || !window.PushManager) return () => {};
  const { key } = await (await fetch('/phone/push-key')).json();
  if (!key) return () => {};
  const registration = await navigator.serviceWorker.register('/worker.js');
  navigator.serviceWorker.addEventListener('message', ({ data }) => report(`This browser showed “${data.title}: ${data.body}”.`));
  navigator.serviceWorker.startMessages();

  // Subscriptions can change at any time, so register on every page load.
  const subscribe = async () => {
    const had = await registration.pushManager.getSubscription();
    const options = { userVisibleOnly: true, applicationServerKey: key };
    const address = JSON.stringify(await registration.pushManager.subscribe(options).catch(async (error) => {
      if (!had) throw error;
      await had.unsubscribe(); // created with a different VAPID key
      return registration.pushManager.subscribe(options);
    }));
    const response = await fetch(`/devices/${device()}/address`, { method: 'PUT', headers: headers(), body: JSON.stringify({ provider: 'webpush', address }) });
    if (!response.ok) throw new Error(`the server returned ${response.status}`);
    button.hidden = true;
    report('Browser notifications are on.');
  };
  const again = async () => {
    if (Notification.permission === 'granted' && await registration.pushManager.getSubscription()) await subscribe();
  };
  button.hidden = false;
  button.addEventListener('click', () => subscribe().catch((error) => report(`Could not enable notifications: ${error.message}.`)));
  await again();
  return () => again().catch(() => {}); // the user can retry with the button
}
