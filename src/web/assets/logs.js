// The log view: merges the lines of all containers by time.
import { describe, element, follow } from "./client.js";

const MAX_LINES = 5000;
const clock = new Intl.DateTimeFormat([], { timeStyle: "medium", hourCycle: "h23" });
const calendar = new Intl.DateTimeFormat([], { month: "short", day: "numeric" });

function row([micros, source, text, isNotice], search, colours) {
  const line = Object.assign(element("div", isNotice ? "w-line notice" : "w-line"), { micros });
  const date = new Date(micros / 1000);
  if (!colours.has(source)) colours.set(source, colours.size % 6);
  const body = element("span", "w-text");
  const at = search ? text.toLowerCase().indexOf(search) : -1;
  const end = at + search.length;
  if (at < 0) body.append(text);
  else body.append(text.slice(0, at), element("mark", "", text.slice(at, end)), text.slice(end));
  const day = date.toDateString() === new Date().toDateString() ? "" : `${calendar.format(date)} `;
  const time = Object.assign(element("time", "", day + clock.format(date)), { title: date.toISOString() });
  line.append(time, " ", element("span", `w-source c${colours.get(source)}`, source), " ", body);
  return line;
}

// Merges from the end, where nearly all new lines belong.
function merge(list, rows) {
  let before = list.lastElementChild;
  for (const line of rows.sort((a, b) => a.micros - b.micros).reverse()) {
    while (before && before.micros > line.micros) before = before.previousElementSibling;
    if (before) before.after(line);
    else list.prepend(line);
  }
  for (let extra = list.childElementCount - MAX_LINES; extra > 0; extra--) list.firstElementChild.remove();
}

function save(list, name) {
  const text = [...list.children].map((line) => `${line.firstChild.title} ${line.children[1].textContent} ${line.lastChild.textContent}\n`);
  const link = Object.assign(element("a", ""), { href: URL.createObjectURL(new Blob(text)), download: `${name}.log` });
  link.click();
  URL.revokeObjectURL(link.href);
}

function describeSources(pods, followed, isCompose) {
  if (!isCompose) return `${followed < pods ? `${followed} of ` : ""}${pods} ${pods === 1 ? "pod" : "pods"}`;
  if (followed < pods) return "There are too many containers to show all. Choose a service.";
  return pods ? "With the lines from before each restart." : "No container runs. Any lines are from earlier ones.";
}

export function mount(root, signal) {
  const control = (name) => root.querySelector(`[name=${name}]`);
  const [list, state] = [root.querySelector(".w-lines"), root.querySelector(".w-state")];
  const { object, namespace, service } = root.dataset;
  const colours = new Map();
  let reading, typing, followedTo = 0;

  function scrollToEnd() {
    list.scrollTop = list.scrollHeight;
    followedTo = list.scrollTop;
  }

  function read() {
    reading?.abort();
    reading = new AbortController();
    const q = control("q").value;
    const params = { object, namespace, service, q, previous: control("previous")?.checked ? "true" : "" };
    list.dataset.empty = q ? "No line matches." : "No lines yet.";
    const onEvent = ({ lines, pods, followed, error }, first) => {
      if (first) list.replaceChildren();
      if (error) state.textContent = error;
      else if (lines) merge(list, lines.map((line) => row(line, q.toLowerCase(), colours)));
      else state.textContent = describeSources(pods, followed, "compose" in root.dataset);
      if (control("follow").checked) scrollToEnd();
    };
    const onError = (error) => error && (state.textContent = describe(error));
    follow("logs", params, AbortSignal.any([signal, reading.signal]), onEvent, onError);
  }

  control("q").oninput = () => {
    clearTimeout(typing);
    typing = setTimeout(read, 300);
  };
  control("previous")?.addEventListener("change", read);
  control("wrap").onchange = ({ target }) => list.classList.toggle("wrap", target.checked);
  control("follow").onchange = ({ target }) => target.checked && scrollToEnd();
  control("save").onclick = () => save(list, service || object.split(/[/:]/)[1]);
  list.onscroll = () => {
    if (list.scrollHeight - list.scrollTop - list.clientHeight < 8) control("follow").checked = true;
    else if (list.scrollTop < followedTo) control("follow").checked = false;
  };
  read();
}
