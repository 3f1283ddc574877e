// The pages work without this script. It adds select-all, confirmations and live updates.
'use strict';

const REFRESH_MS = 5000;

document.getElementById('all')?.addEventListener('change', ({ target }) => {
  for (const box of target.form.querySelectorAll('[name=target]')) box.checked = target.checked;
});

document.addEventListener('submit', (event) => {
  const question = event.submitter?.dataset.confirm;
  if (question && !confirm(question)) event.preventDefault();
});

// Replacing the content would take away the operator's focus or selection.
const inUse = (element) => element.contains(document.activeElement) || !getSelection().isCollapsed;

async function refresh() {
  const live = document.getElementById('live');
  if (!document.hidden && !inUse(live)) {
    const fresh = await fetch(location.href, { signal: AbortSignal.timeout(30_000) })
      .then((response) => response.text())
      .then((html) => new DOMParser().parseFromString(html, 'text/html').getElementById('live'))
      .catch(() => null);

    document.getElementById('stale').hidden = fresh !== null;
    if (fresh && !inUse(live)) live.replaceWith(fresh);
  }
  setTimeout(refresh, REFRESH_MS);
}

if (document.getElementById('live')) setTimeout(refresh, REFRESH_MS);
