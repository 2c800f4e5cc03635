// Keeps a page up to date, sorts whole tables, and shows the values of plots under the pointer.
// Everything else works without script.
"use strict";

const REQUEST_TIMEOUT_MS = 35_000;
const SOON_MS = 10_000;
// The server reads request heads of 64 KiB.
const QUERY_BYTES_MAX = 52_000;
const UNITS = { k: 1e3, M: 1e6, G: 1e9, ms: 0.001, s: 1, m: 60, h: 3600, d: 86400 };
const collator = new Intl.Collator("en", { numeric: true });
const main = document.querySelector("main");
const indicator = document.querySelector("#live");
const all = (selector) => [...main.querySelectorAll(selector)];

let renderedAt = performance.now();
let attemptedAt = renderedAt;
let paused = false;
let pressed = false;
let loading = false;
let failed = false;
let pointer = null;
// The column and direction that the user chose, by a table's headings.
const orders = new Map();
const readout = document.body.appendChild(document.createElement("div"));
const cursor = document.body.appendChild(document.createElement("div"));
readout.id = "readout";
cursor.id = "cursor";

// Matches `span` in monitor/figures.rs.
function span(ms) {
  const count = (seconds) => Math.floor(ms / 1000 / seconds);
  if (!count(60)) return `${count(1)}s`;
  if (!count(3600)) return `${count(60)}m ${count(1) % 60}s`;
  if (!count(86400)) return `${count(3600)}h ${count(60) % 60}m`;
  return `${count(86400)}d ${count(3600) % 24}h`;
}

// Reads "1,200", "12.3k" and "1m 5s ago" as numbers, a dash as the lowest, and the rest as text.
function sortKey(cell) {
  const text = cell.textContent.trim();
  if (text === "–") return -Infinity;
  const plain = text.replaceAll(",", "").replace(/^(in |~)| (ago|%)$/g, "");
  const parts = [...plain.matchAll(/(\d+(?:\.\d+)?)(ms|[kMGsmhd])? ?/gy)];
  const isNumber = plain && parts.map(([part]) => part).join("") === plain;
  if (!isNumber || cell.matches(".name")) return text;
  return parts.reduce((sum, [, count, unit]) => sum + count * (UNITS[unit] ?? 1), 0);
}

function compare(a, b) {
  const [isText, isOtherText] = [a, b].map((key) => typeof key === "string");
  if (isText !== isOtherText) return isText - isOtherText;
  return isText ? collator.compare(a, b) : (a > b) - (a < b);
}

function sort(table) {
  const order = orders.get(table.tHead.textContent);
  if (!order) return;
  for (const heading of table.tHead.rows[0].cells) {
    const direction = order.sign > 0 ? "ascending" : "descending";
    heading.ariaSort = heading.cellIndex === order.column ? direction : null;
  }
  const rows = [...table.tBodies[0].rows].map((row) => [sortKey(row.cells[order.column]), row]);
  rows.sort(([a], [b]) => order.sign * compare(a, b));
  table.tBodies[0].append(...rows.map(([, row]) => row));
}

// Sorting one page of several would mislead, so there only the server's links sort.
function makeSortable() {
  if (main.querySelector(".pager a")) return;
  for (const heading of all("th:not(:empty, :has(a))")) {
    const [table, column] = [heading.closest("table"), heading.cellIndex];
    const button = Object.assign(document.createElement("button"), { type: "button" });
    button.className = "sort";
    button.append(...heading.childNodes);
    heading.append(button);
    button.addEventListener("click", () => {
      const isText = typeof sortKey(table.tBodies[0].rows[0].cells[column]) === "string";
      const sign = { ascending: -1, descending: 1 }[heading.ariaSort] ?? (isText ? 1 : -1);
      orders.set(table.tHead.textContent, { column, sign });
      sort(table);
    });
  }
  all("table").forEach(sort);
}

// Shows the point nearest to the pointer. `readout` in plot.rs writes the data.
function showReadout() {
  const plot = pointer && document.elementFromPoint(...pointer)?.closest("[data-readout]");
  const [end, covered, ...points] = plot?.dataset.readout.split(" ") ?? [];
  readout.hidden = cursor.hidden = !points.length;
  if (!points.length) return;
  const box = plot.getBoundingClientRect();
  const distance = ([x]) => Math.abs(box.left + (x / 1000) * box.width - pointer[0]);
  const nearer = (a, b) => (distance(a) < distance(b) ? a : b);
  const [x, value] = points.map((point) => point.split(":")).reduce(nearer);
  const time = new Date(end - (1 - x / 1000) * covered).toISOString().slice(11, 19);
  setText(readout, `${value === "–" ? "no data" : value} at ${time}`);
  const left = box.left + (x / 1000) * box.width;
  const most = document.documentElement.clientWidth - readout.offsetWidth - 4;
  readout.style.left = `${Math.max(4, Math.min(left - readout.offsetWidth / 2, most))}px`;
  readout.style.top = `${box.top - readout.offsetHeight - 4}px`;
  cursor.style.left = `${left}px`;
  cursor.style.top = `${box.top}px`;
  cursor.style.height = `${box.height}px`;
}

// An update must not discard input or a selection, nor fold what the user reads.
function isInUse() {
  return (
    !getSelection().isCollapsed ||
    document.activeElement.matches("input, select") ||
    all("details").some((details) => details.open) ||
    all("input").some((input) => input.checked || input.value !== input.defaultValue) ||
    all("option").some((option) => option.defaultSelected && !option.selected)
  );
}

// The first job queue brings its sections and its search to a page that is already open.
function replaceSections(page) {
  const [sections, next] = [document, page].map((root) => root.querySelector("header nav"));
  if (!next || sections.textContent === next.textContent) return;
  sections.replaceWith(next);
  document.querySelector("header form")?.remove();
  document.querySelector(".session").prepend(...page.querySelectorAll("header form"));
}

function replace(page) {
  replaceSections(page);
  const next = page.querySelector("main");
  const identity = (element) => element.getAttribute("href") ?? element.textContent;
  const focused = document.activeElement;
  const alike = () => all("a, button, pre").filter((e) => identity(e) === identity(focused));
  const index = main.contains(focused) ? alike().indexOf(focused) : -1;
  const scrolled = all(".scroll").map((area) => [area.scrollLeft, area.scrollTop]);
  const seen = new Set(all("td.name a").map((link) => link.href));
  main.replaceChildren(...next.childNodes);
  makeSortable();
  if (new URLSearchParams(location.search).has("tail")) {
    const arrived = all("td.name a").filter((link) => !seen.has(link.href));
    arrived.forEach((link) => link.closest("tr").classList.add("new"));
  }
  main.dataset.refresh = next.dataset.refresh ?? "";
  document.title = page.title;
  all(".scroll").forEach((area, at) => area.scrollTo(...(scrolled[at] ?? [0, 0])));
  if (index >= 0) alike()[index]?.focus({ preventScroll: true });
  renderedAt = performance.now();
  showReadout();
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
  const search =
    main.querySelector("[role=search] input:not([type=hidden])") ??
    document.querySelector("[role=search] input");
  if (event.key === "Escape") document.activeElement.blur();
  if (event.key === "/" && search && !event.target.matches("input, select, textarea")) {
    event.preventDefault();
    search.focus();
  }
});
for (const type of ["pointermove", "pointerdown"]) {
  addEventListener(type, (event) => {
    pointer = [event.clientX, event.clientY];
    showReadout();
  });
}
addEventListener("scroll", showReadout, true);
document.documentElement.addEventListener("mouseleave", () => {
  pointer = null;
  showReadout();
});
// The browser's history still has what was typed into a form.
addEventListener("click", (event) => {
  const hasCome = document.referrer.startsWith(`${location.origin}/`) && history.length > 1;
  if (!hasCome || !event.target.matches(".back")) return;
  event.preventDefault();
  history.back();
});
addEventListener("input", ({ target }) => {
  const body = target.form?.elements.body;
  if (!body) return;
  const isLong = `${new URLSearchParams(new FormData(target.form))}`.length > QUERY_BYTES_MAX;
  body.setCustomValidity(isLong ? "This is too long. Use waybill message send --file." : "");
});
makeSortable();
showReadout();
tick();
setInterval(tick, 500);
