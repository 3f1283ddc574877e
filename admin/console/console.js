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
const inUse = (element) =>
  element.contains(document.activeElement) || element.querySelector(':checked') || !getSelection().isCollapsed;

async function refresh() {
  const live = document.getElementById('live');
  if (!document.hidden && !inUse(live)) {
    const fresh = await fetch(location.href, { signal: AbortSignal.timeout(30_000) })
      .then((response) => response.text())
      .then((html) => new DOMParser().parseFromString(html, 'text/html'))
      .catch(() => null);

    document.getElementById('stale').hidden = Boolean(fresh?.getElementById('live'));
    for (const id of ['summary', 'live', 'nav']) {
      const [old, part] = [document.getElementById(id), fresh?.getElementById(id)];
      if (part && !inUse(old)) old.replaceWith(part);
    }
  }
  setTimeout(refresh, REFRESH_MS);
}

if (document.getElementById('live')) setTimeout(refresh, REFRESH_MS);
