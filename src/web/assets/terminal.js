// The terminal: draws the rows that the server's emulator sends, and posts keys in order.
import { describe, element, post, stream } from "./client.js";

const MAX_SCROLLBACK = 2000;
const MAX_DRAW_SHARE = 0.25;
// A draw also seems slow if the device slept meanwhile.
const MAX_REST_MS = 2000;
const MAX_POST_BYTES = 32768;
const CURSOR_KEYS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D", Home: "H", End: "F" };
const KEYS = {
  Enter: "\r", Backspace: "\x7f", Tab: "\t", Escape: "\x1b", Insert: "\x1b[2~", Delete: "\x1b[3~",
  PageUp: "\x1b[5~", PageDown: "\x1b[6~", F1: "\x1bOP", F2: "\x1bOQ", F3: "\x1bOR", F4: "\x1bOS", F5: "\x1b[15~",
  F6: "\x1b[17~", F7: "\x1b[18~", F8: "\x1b[19~", F9: "\x1b[20~", F10: "\x1b[21~",
};

// Returns the bytes that xterm sends for a key, or nothing if the key is text or is left to the browser.
function sequence(event, modes) {
  const { key, ctrlKey, altKey, shiftKey, metaKey } = event;
  if (metaKey || event.isComposing || (shiftKey && (ctrlKey || key === "Tab" || key === "Insert"))) return;
  if (key in CURSOR_KEYS) return `\x1b${ctrlKey ? "[1;5" : modes.applicationKeys ? "O" : "["}${CURSOR_KEYS[key]}`;
  if (key in KEYS) return KEYS[key];
  // AltGr reports both modifiers, and types text.
  if (ctrlKey && !altKey && /^[a-uw-z[\\\] ]$/i.test(key)) return String.fromCharCode(key.charCodeAt(0) & 31);
  if (altKey && !ctrlKey && /^[a-z.]$/.test(key)) return `\x1b${key}`;
}

function row(runs) {
  const line = element("div", "");
  for (const [text, classes, color, backgroundColor] of runs) {
    Object.assign(line.appendChild(element("span", classes, text)).style, { color, backgroundColor });
  }
  return line;
}

export function mount(root, signal) {
  const [form, state, screen, scrolled, rows, input] = ["form", ".w-state", ".w-screen", ".w-scrolled", ".w-rows", "textarea"]
    .map((selector) => root.querySelector(selector));
  let connection, id, modes = {}, queue = new Uint8Array(), isPending = false, isSending = false, undrawn, nextDraw = 0;

  function size() {
    const probe = rows.appendChild(row([["M".repeat(20), "", null, null]]));
    const [width, height] = [probe.firstChild.getBoundingClientRect().width / 20, probe.offsetHeight];
    probe.remove();
    return { columns: Math.floor(rows.clientWidth / width), rows: Math.floor((screen.clientHeight - 16) / height) };
  }

  // Only one request is under way at a time, so input cannot be reordered.
  async function send(text) {
    queue = new Uint8Array([...queue, ...new TextEncoder().encode(text)]);
    isPending = true;
    if (isSending) return;
    for (isSending = true; id && (isPending || queue.length); ) {
      const bytes = queue.slice(0, MAX_POST_BYTES);
      [queue, isPending] = [queue.slice(MAX_POST_BYTES), false];
      await post("input", { id, ...size() }, bytes).catch((error) => {
        queue = new Uint8Array();
        if (id) state.textContent = describe(error);
      });
    }
    isSending = false;
  }

  // Updates are merged while the page rests. Drawing each of a flood would leave a slow device no time for Ctrl+C.
  function merge(update) {
    modes = update;
    if (!undrawn) setTimeout(draw, nextDraw - performance.now());
    undrawn = {
      height: update.height,
      scrolled: [...(undrawn?.scrolled ?? []), ...update.scrolled].slice(-MAX_SCROLLBACK),
      changed: new Map([...(undrawn?.changed ?? []), ...update.changed].filter(([n]) => n < update.height)),
    };
  }

  function draw() {
    if (!undrawn) return;
    const [update, started] = [undrawn, performance.now()];
    undrawn = null;
    const isAtEnd = screen.scrollHeight - screen.scrollTop - screen.clientHeight < 24;
    scrolled.append(...update.scrolled.map(row));
    for (let extra = scrolled.childElementCount - MAX_SCROLLBACK; extra > 0; extra--) scrolled.firstChild.remove();
    while (rows.childElementCount > update.height) rows.lastChild.remove();
    while (rows.childElementCount < update.height) rows.append(row([]));
    for (const [n, runs] of update.changed) rows.children[n].replaceWith(row(runs));
    if (isAtEnd) screen.scrollTop = screen.scrollHeight;
    const now = performance.now();
    nextDraw = Math.min(started + (now - started) / MAX_DRAW_SHARE, now + MAX_REST_MS);
  }

  function onEvent(event) {
    if (event.changed) return merge(event);
    draw();
    id = event.id;
    state.textContent = event.ended ?? "Connected. Shift+Tab leaves the terminal.";
    input.disabled = !id;
    input.focus({ preventScroll: true });
  }

  async function connect() {
    connection = new AbortController();
    [form.connect.textContent, state.textContent, queue] = ["Disconnect", "Connecting…", new Uint8Array()];
    undrawn = null;
    scrolled.replaceChildren();
    rows.replaceChildren();
    const { pod, namespace } = root.dataset;
    const params = { pod, namespace, container: form.container.value, command: form.elements.command.value, ...size() };
    const stop = AbortSignal.any([signal, connection.signal]);
    const failure = await stream("POST", "terminal", params, stop, onEvent).catch((error) => error);
    if (failure || id) state.textContent = stop.aborted ? "Disconnected." : describe(failure);
    if (document.activeElement === input || document.activeElement === document.body) form.connect.focus();
    [connection, id, input.disabled, form.connect.textContent] = [null, null, true, "Connect"];
  }

  function type(text) {
    screen.scrollTop = screen.scrollHeight;
    send(text);
  }

  function flush(event) {
    if (event.isComposing || !input.value) return;
    type(input.value.replaceAll("\n", "\r"));
    input.value = "";
  }

  form.onsubmit = () => void (connection ? connection.abort() : connect());
  input.onkeydown = (event) => {
    const bytes = sequence(event, modes);
    if (bytes === undefined) return;
    event.preventDefault();
    type(bytes);
  };
  input.oninput = flush;
  input.addEventListener("compositionend", flush);
  input.onpaste = (event) => {
    event.preventDefault();
    const text = event.clipboardData.getData("text").replace(/\r?\n/g, "\r").replaceAll("\x1b", "");
    type(modes.bracketedPaste ? `\x1b[200~${text}\x1b[201~` : text);
  };
  screen.onclick = () => getSelection().isCollapsed && input.focus({ preventScroll: true });
  for (const key of root.querySelectorAll("[data-code]")) {
    key.onclick = () => {
      type(String.fromCharCode(key.dataset.code));
      input.focus({ preventScroll: true });
    };
  }
  const resizes = new ResizeObserver(() => id && send(""));
  resizes.observe(screen);
  signal.addEventListener("abort", () => resizes.disconnect());
}
