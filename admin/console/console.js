// The pages work without this script. It adds select-all, confirmations and live updates, and
// gathers the pages of a search.
'use strict';

const REFRESH_MS = 5000;

// A rejected form is shown on the page that it came from. Reloading must not submit it again.
const { address } = document.querySelector('main').dataset;
if (address) history.replaceState(null, '', address);

document.getElementById('all')?.addEventListener('change', ({ target }) => {
  for (const box of target.form.querySelectorAll('[name=target]')) box.checked = target.checked;
});

const plural = (n, noun) => `${n} ${noun}${n === 1 ? '' : 's'}`;

// Counts the selected items by caller, as the server does for a button that needs no selection.
function selectedIn(form, kind) {
  const boxes = [...form.querySelectorAll('[data-caller]:checked')];
  if (!boxes.length) return '';

  const counts = new Map();
  for (const { dataset } of boxes) counts.set(dataset.caller, (counts.get(dataset.caller) ?? 0) + 1);
  const callers = [...counts].sort((a, b) => b[1] - a[1]);

  const parts = callers.slice(0, 5).map(([caller, n]) => `${n} of ${caller}`);
  const rest = callers.slice(5);
  if (rest.length) parts.push(`${rest.reduce((sum, [, n]) => sum + n, 0)} of ${plural(rest.length, 'other caller')}`);
  const covers = `${plural(boxes.length, 'item')}: ${parts.join(', ')}`;

  const undos = boxes.filter(({ dataset }) => 'undo' in dataset).length;
  return kind === 'cancel' && undos ? `${covers}. It drops ${plural(undos, 'undo')}` : covers;
}

document.addEventListener('submit', (event) => {
  const { confirm: question, covers = selectedIn(event.target, event.submitter?.value) } = event.submitter?.dataset ?? {};
  const canceled = event.submitter?.id === 'cancel' ? [...event.target.querySelectorAll('[data-cancel]:checked')] : [];
  const text = [question, ...new Set(canceled.map(({ dataset }) => dataset.cancel))].join(' ');
  if (question && !confirm(covers ? `${text}\n\nThis covers ${covers}.` : text)) event.preventDefault();
});

// On a phone, the menu and the tabs scroll sideways.
for (const link of document.querySelectorAll('nav [aria-current]')) {
  link.parentElement.scrollLeft = link.offsetLeft - (link.parentElement.clientWidth - link.offsetWidth) / 2;
}

const load = (url) =>
  fetch(url, { signal: AbortSignal.timeout(30_000) })
    .then((response) => response.text())
    .then((html) => new DOMParser().parseFromString(html, 'text/html'))
    .catch(() => null);

// "Search further" adds to the matches so far, so that one customer's work ends up in one table.
const results = document.getElementById('results');
results?.addEventListener('click', async (event) => {
  const link = event.target.closest('[rel=next]');
  const rows = results.querySelector('tbody');
  if (!link || !rows) return;

  event.preventDefault();
  const next = (await load(link.href))?.getElementById('results');
  if (!link.isConnected) return; // an earlier click has loaded this page
  if (!next) return location.assign(link.href); // to show the error

  const idOf = (row) => row.querySelector('.open').title;
  const shown = new Set([...rows.children].map(idOf));
  rows.append(...[...next.querySelectorAll('tbody tr')].filter((row) => !shown.has(idOf(row))));
  results.querySelector('.pages').replaceWith(next.querySelector('.pages'));
  (results.querySelector('[rel=next]') ?? results).focus();
});

// Replacing a node would take away the operator's focus, selection or unfinished click.
function inUse(node) {
  const selection = getSelection();
  if (!selection.isCollapsed && selection.containsNode(node, true)) return true;
  if (!(node instanceof Element)) return false;

  // An extension's field may be named "contains", which hides that method of its form.
  const marks = ':active, input:checked, details[open]';
  return Node.prototype.contains.call(node, document.activeElement) || node.matches(marks) || node.querySelector(marks) !== null;
}

// Makes old look like fresh, and keeps the nodes that are in use. It reports false if one of those is out of date.
function patch(old, fresh) {
  if (old instanceof HTMLDetailsElement && fresh instanceof HTMLDetailsElement) fresh.open = old.open;
  if (!inUse(old)) {
    old.replaceWith(fresh);
    return true;
  }
  if (old.isEqualNode(fresh)) return true;

  // Attributes stay as they are, so that a selected checkbox never comes to stand for another item.
  if (!old.cloneNode().isEqualNode(fresh.cloneNode())) return false;
  const [oldChildren, freshChildren] = [[...old.childNodes], [...fresh.childNodes]];
  if (oldChildren.length !== freshChildren.length) return false;
  return oldChildren.map((child, i) => patch(child, freshChildren[i])).every(Boolean);
}

// Like patch for a part of the page, but a link does not hold the update back: its successor gets the focus.
function patchPart(old, fresh) {
  const focused = document.activeElement;
  const sameLink = (link) => link.getAttribute('href') === focused.getAttribute('href');
  const movable = focused.matches('a:not(:active)') && Node.prototype.contains.call(old, focused);
  const position = movable ? [...old.querySelectorAll('a')].filter(sameLink).indexOf(focused) : -1;
  if (patch(old, fresh.cloneNode(true))) return true;
  if (!movable) return false;

  focused.blur();
  const current = patch(old, fresh);
  const links = [...document.getElementById(old.id).querySelectorAll('a')].filter(sameLink);
  (links[position] ?? links[0])?.focus({ preventScroll: true });
  return current;
}

const phaseOf = (page, id) => page.getElementById(id)?.dataset.phase;

// The buttons change with each attempt, so the reason is kept. So is the time at which the page was
// shown, because the operator's check at the provider is no newer than that.
function replaceButtons(old, fresh) {
  const focused = old.contains(document.activeElement) ? document.activeElement.id : '';
  for (const name of ['reason', 'shown']) fresh.elements[name].value = old.elements[name].value;
  old.replaceWith(fresh);
  document.getElementById(focused)?.focus({ preventScroll: true });
}

function update(fresh) {
  // Once the work has moved on, its forms are wrong, even if the operator is filling one in.
  const changed = (id) => phaseOf(fresh, id) !== phaseOf(document, id);
  const movedOn = changed('decisions');
  if (movedOn) document.getElementById('decisions').replaceWith(fresh.getElementById('decisions'));
  else if (changed('buttons')) replaceButtons(document.getElementById('buttons'), fresh.getElementById('buttons'));

  const { scrollLeft } = document.getElementById('nav');
  let current = true;
  for (const id of ['submitted', 'summary', 'live', 'about', 'nav']) {
    const [old, part] = [document.getElementById(id), fresh.getElementById(id)];
    if (!old || !part || patchPart(old, part.cloneNode(true))) continue;

    if (movedOn) document.getElementById(id).replaceWith(part);
    else current = false;
  }
  document.getElementById('paused').hidden = current;
  document.getElementById('nav').scrollLeft = scrollLeft;
}

async function refresh() {
  if (!document.hidden) {
    const fresh = await load(location.href);
    const loaded = Boolean(fresh?.getElementById('live'));
    document.getElementById('stale').hidden = loaded;
    if (loaded) update(fresh);
  }
  setTimeout(refresh, REFRESH_MS);
}

if (document.getElementById('live')) setTimeout(refresh, REFRESH_MS);
