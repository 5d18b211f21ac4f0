// Applies the chosen theme before the first paint, which a module would be too late for.
if (localStorage.theme) document.documentElement.dataset.theme = localStorage.theme;
