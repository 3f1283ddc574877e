// Shows what the server pushes, also while no page is open. The tag is the payment's: a
// message that comes twice takes the first one's place.

self.addEventListener('push', (event) => event.waitUntil(show(event.data.json())));

async function show({ title, body, tag }) {
  await self.registration.showNotification(title, { body, tag, icon: '/icon.svg' });
  for (const page of await pages()) page.postMessage({ title, body });
}

const pages = () => self.clients.matchAll({ type: 'window', includeUncontrolled: true });

self.addEventListener('notificationclick', (event) => {
  event.notification.close();
  event.waitUntil(pages().then(([open]) => (open ? open.focus() : self.clients.openWindow('/'))));
});
