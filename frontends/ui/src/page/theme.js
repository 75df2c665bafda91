// Applies the saved theme, and retries a page whose files fail to load. This is not a module, because modules run after the
// first paint, and not at all if one of their imports is missing.
document.documentElement.dataset.theme = localStorage.getItem('theme') || '';

addEventListener('error', ({ target }) => {
  if (!['SCRIPT', 'LINK'].includes(target.tagName)) return;
  const status = document.querySelector('#main .empty');
  if (status) status.textContent = 'A part of the page did not load. Retrying…';
  setTimeout(() => location.reload(), 2000);
}, true);
