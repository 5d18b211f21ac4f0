// The editor of an app's files: numbers the lines, keeps a draft, and shows the server's errors and plans.
import { describe, element, post } from "./client.js";

const DRAFT = "draft ";

export const forgetDrafts = () =>
  Object.keys(localStorage).forEach((key) => key.startsWith(DRAFT) && localStorage.removeItem(key));

const isTooLarge = (area) => new Blob([area.value]).size > area.dataset.maxBytes;

function number(area) {
  const gutter = area.previousElementSibling;
  const lines = isTooLarge(area) ? [] : area.value.split("\n");
  const text = lines.map((_, index) => index + 1).join("\n");
  if (gutter.textContent !== text) gutter.textContent = text;
  gutter.scrollTop = area.scrollTop;
}

function jump(area, line) {
  const lines = area.value.split("\n").slice(0, line);
  const end = lines.join("\n").length;
  area.focus();
  area.setSelectionRange(end - lines.at(-1).length, end);
  area.scrollTo(0, line * parseFloat(getComputedStyle(area).lineHeight) - area.clientHeight / 2);
  area.scrollIntoView({ block: "nearest" });
}

export function mount(root, signal, onDeployed) {
  const [form, review] = root.querySelectorAll("form");
  const areas = [...form.querySelectorAll("textarea")];
  const notice = root.querySelector(".w-draft");
  const key = DRAFT + root.dataset.draft;
  const fields = () => new URLSearchParams(new FormData(form));
  const [original, base] = [String(fields()), form.elements.base.value];
  const say = (text, tone) => review.replaceChildren(element("p", `panel notice ${tone}`, text));
  let isSaved = true;

  function save() {
    const draft = String(fields());
    notice.hidden = draft === original;
    root.toggleAttribute("data-in-use", draft !== original);
    try {
      if (draft === original) localStorage.removeItem(key);
      else localStorage[key] = draft;
      isSaved = true;
    } catch {
      isSaved = false;
    }
  }

  // A plan is of one text, so it goes with the first edit. Errors stay while they are being fixed.
  function edited() {
    save();
    areas.forEach(number);
    review.querySelector(".w-plan")?.remove();
    const large = areas.find(isTooLarge);
    if (large) say(`${large.ariaLabel}: larger than ${large.dataset.maxBytes / 1024} KiB.`, "bad large");
    else review.querySelector(".large")?.remove();
  }

  async function send(consent, progress) {
    if (root.ariaBusy || areas.some(isTooLarge)) return review.focus();
    const sent = String(fields());
    root.ariaBusy = "true";
    root.toggleAttribute("data-in-use", true);
    form.firstElementChild.disabled = true;
    say(progress, "idle");
    try {
      review.innerHTML = (await post("act", { url: "/act/deploy" }, `${sent}&${new URLSearchParams(consent)}`)).message;
    } catch (error) {
      say(describe(error), "bad");
    }
    form.firstElementChild.disabled = false;
    root.ariaBusy = null;
    const outcome = review.firstElementChild.dataset;
    if (outcome.deployed) {
      if (localStorage[key] === sent) localStorage.removeItem(key);
      return onDeployed([...review.querySelectorAll("p")], signal.aborted ? null : outcome.deployed);
    }
    if (outcome.base) {
      form.elements.base.value = outcome.base;
      save();
    }
    review.focus();
  }

  for (const [name, value] of new URLSearchParams(localStorage[key] ?? "")) {
    const control = form.elements.namedItem(name);
    if (control) Object.assign(control, control.type === "checkbox" ? { checked: true } : { value });
  }
  edited();
  form.oninput = edited;
  form.onsubmit = () => void send([], "Checking…");
  review.onsubmit = () => void send(new FormData(review), "Deploying… This goes on if you close the tab.");
  review.onclick = ({ target: { dataset } }) => dataset.line && jump(form.elements[dataset.field], Number(dataset.line));
  notice.querySelector("button").onclick = () => {
    form.reset();
    form.elements.base.value = base;
    review.replaceChildren();
    edited();
    dispatchEvent(new Event("stale"));
  };
  for (const area of areas) area.onscroll = () => (area.previousElementSibling.scrollTop = area.scrollTop);
  addEventListener("beforeunload", (event) => isSaved || event.preventDefault(), { signal });
}
