// Applies the chosen theme before the first paint, which a module would be too late for.
if (localStorage.theme) document.documentElement.dataset.theme = localStorage.theme;

// A browser drops its requests when its network changes, which would leave the page blank. Loads it once more.
addEventListener("error", ({ target }) => {
  const isReload = performance.getEntriesByType("navigation")[0]?.type === "reload";
  if (target.matches?.("script, [rel=stylesheet]") && !isReload) setTimeout(() => location.reload(), 1000);
}, true);
