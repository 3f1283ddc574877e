// Displays push notifications, even when no page is open. The tag identifies the payment, so a
// duplicate replaces the original.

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
