// Real notifications in this browser, when the server has keys for Web Push.

const DEVICE = 'retryproof-device';

// The installation's own name, the same for as long as the browser keeps the page's data.
function device() {
  let id = localStorage.getItem(DEVICE);
  if (!id) localStorage.setItem(DEVICE, id = `web-${crypto.randomUUID()}`);
  return id;
}

/**
 * Offers notifications on `button`, and says on `tell` what came of it. `headers` are those of
 * whoever is signed in; the result is to be called when that is somebody else.
 */
export async function offer(button, tell, headers) {
  if (!navigator.serviceWorker || !window.PushManager) return () => {};
  const { key } = await (await fetch('/phone/push-key')).json();
  if (!key) return () => {};
  const registration = await navigator.serviceWorker.register('/worker.js');
  navigator.serviceWorker.addEventListener('message', ({ data }) => tell(`This browser showed “${data.title}: ${data.body}”.`));
  navigator.serviceWorker.startMessages();

  // A browser's address can change at any time, so it is sent at each start.
  const subscribe = async () => {
    const had = await registration.pushManager.getSubscription();
    const options = { userVisibleOnly: true, applicationServerKey: key };
    const address = JSON.stringify(await registration.pushManager.subscribe(options).catch(async (error) => {
      if (!had) throw error;
      await had.unsubscribe(); // it belongs to another key
      return registration.pushManager.subscribe(options);
    }));
    const answer = await fetch(`/devices/${device()}/address`, { method: 'PUT', headers: headers(), body: JSON.stringify({ provider: 'webpush', address }) });
    if (!answer.ok) throw new Error(`the server answered ${answer.status}`);
    button.hidden = true;
    tell('Payments are announced in this browser too.');
  };
  const again = async () => {
    if (Notification.permission === 'granted' && await registration.pushManager.getSubscription()) await subscribe();
  };
  button.hidden = false;
  button.addEventListener('click', () => subscribe().catch((error) => tell(`This browser takes no notifications: ${error.message}.`)));
  await again();
  return () => again().catch(() => {}); // the button is still there
}
