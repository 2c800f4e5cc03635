// Keeps a page up to date. Everything else works without script.
"use strict";

const REQUEST_TIMEOUT_MS = 35_000;
const SOON_MS = 10_000;
const main = document.querySelector("main");
const indicator = document.querySelector("#live");
const all = (selector) => [...main.querySelectorAll(selector)];

let renderedAt = performance.now();
let attemptedAt = renderedAt;
let paused = false;
let pressed = false;
let loading = false;
let failed = false;

// Matches `span` in monitor/figures.rs.
function span(ms) {
  const count = (seconds) => Math.floor(ms / 1000 / seconds);
  if (!count(60)) return `${count(1)}s`;
  if (!count(3600)) return `${count(60)}m ${count(1) % 60}s`;
  if (!count(86400)) return `${count(3600)}h ${count(60) % 60}m`;
  return `${count(86400)}d ${count(3600) % 24}h`;
}

// An update must not discard input or a selection.
function isInUse() {
  return (
    !getSelection().isCollapsed ||
    document.activeElement.matches("input, select") ||
    all("input").some((input) => input.checked || input.value !== input.defaultValue) ||
    all("option").some((option) => option.defaultSelected && !option.selected)
  );
}

function replace(page) {
  const next = page.querySelector("main");
  const identity = (element) => element.getAttribute("href") ?? element.textContent;
  const focused = document.activeElement;
  const alike = () => all("a, button, pre").filter((e) => identity(e) === identity(focused));
  const index = main.contains(focused) ? alike().indexOf(focused) : -1;
  const scrolled = all(".scroll").map((area) => [area.scrollLeft, area.scrollTop]);
  main.replaceChildren(...next.childNodes);
  main.dataset.refresh = next.dataset.refresh ?? "";
  document.title = page.title;
  all(".scroll").forEach((area, at) => area.scrollTo(...(scrolled[at] ?? [0, 0])));
  if (index >= 0) alike()[index]?.focus({ preventScroll: true });
  renderedAt = performance.now();
  tick();
}

async function refresh() {
  loading = true;
  try {
    const address = location.origin + location.pathname + location.search;
    const response = await fetch(address, { signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    failed = !page.querySelector("main");
    if (!failed && !paused && !pressed && !isInUse()) replace(page);
  } catch {
    failed = true;
  }
  attemptedAt = performance.now();
  loading = false;
}

function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function tick() {
  const interval = Number(main.dataset.refresh);
  indicator.hidden = !interval;
  if (!interval || document.hidden) return;
  for (const cell of all("[data-left]")) {
    const left = cell.dataset.left - (performance.now() - renderedAt);
    const bar = cell.querySelector("progress");
    bar.value = Math.max(left, 0);
    cell.classList.toggle("soon", left < SOON_MS);
    // The lease may have been renewed since the page was rendered.
    if (cell.dataset.left > 0) setText(cell.querySelector("span"), left > 0 ? span(left) : "due");
  }
  const waits = paused || isInUse();
  const partial = main.querySelector(".gap");
  const pace = interval < 5000 ? "Live" : `Every ${span(interval)}`;
  setText(indicator, waits ? "Paused" : failed ? "Offline, retrying" : partial ? "Retrying" : pace);
  indicator.className = waits ? "warn" : failed || partial ? "bad" : "good";
  main.classList.toggle("stale", failed);
  if (!waits && !loading && performance.now() - attemptedAt >= interval) refresh();
}

indicator.addEventListener("click", () => (paused = !paused));
for (const type of ["pointerdown", "pointerup", "pointercancel", "contextmenu"]) {
  addEventListener(type, () => (pressed = type === "pointerdown"));
}
addEventListener("keydown", (event) => {
  const search = main.querySelector("[role=search] input");
  if (event.key === "Escape") document.activeElement.blur();
  if (event.key === "/" && search && !event.target.matches("input, select")) {
    event.preventDefault();
    search.focus();
  }
});
tick();
setInterval(tick, 500);
