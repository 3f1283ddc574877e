// Keeps the page's result while the visitor follows a link and comes back.

const NAME = 'retryproof-visit';

/**
 * Returns what describe returned when this tab last left the page, if anything.
 * A reload plays a restart of the app, which has only its journal.
 */
export function resumeVisit(describe) {
  try {
    const saved = sessionStorage.getItem(NAME);
    addEventListener('pagehide', () => sessionStorage.setItem(NAME, JSON.stringify(describe())));
    const isReload = performance.getEntriesByType('navigation')[0]?.type === 'reload';
    return isReload ? undefined : JSON.parse(saved);
  } catch {
    return undefined; // storage is blocked
  }
}
