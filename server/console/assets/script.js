// Keeps a page of the console up to date, and sends the tab's credentials with each request.
//
// The server renders every page. This script asks for the page again, and changes only the nodes that differ, so focus,
// selection and scrolling stay. It never turns text into markup.
"use strict";

/** Milliseconds after which a request for a page is given up. The server answers within 5 s. */
const TIMEOUT = 8000;
/** Rows of live changes that are kept. */
const ROWS_MAX = 100;

/** The page whose nodes are shown; `undefined` until the document is loaded. @type {string | undefined} */
let shownAddress;
/** When the shown page arrived. */
let shownAt = Date.now();
/** Counts requests for pages, so that a late response cannot replace a newer one. */
let requests = 0;
let timer = 0;
let isPaused = false;
/** Ends the stream of live changes. @type {AbortController | undefined} */
let changes;

/** The column by which the viewer has sorted the table of a section. @type {Map<string, {column: number, sign: number}>} */
const orders = new Map();
/** The units that cells have, each in the smallest of its kind. @type {Record<string, number>} */
const UNITS = { "": 1, "%": 1, B: 1, kB: 1e3, MB: 1e6, GB: 1e9, TB: 1e12, µs: 1, ms: 1e3, s: 1e6 };

/** @param {string} id */
const element = (id) => document.getElementById(id);
const address = () => location.pathname + location.search;

/** @returns {Record<string, string>} */
function credentials() {
  const [token, key] = [sessionStorage.getItem("token"), sessionStorage.getItem("key")];
  return { ...(token && { authorization: `Bearer ${token}` }), ...(key && { "kvd-console-key": key }) };
}

/** Moves the key of `kvctl console` out of the address, where the history would keep it. */
function takeKey() {
  const key = /^#key=(\w+)$/.exec(location.hash)?.[1];
  if (key) {
    sessionStorage.setItem("key", key);
    history.replaceState(null, "", address());
  }
}

/**
 * Asks for a page. Unlike `fetch`, this parses it without a function that the policy forbids.
 * @param {string} url
 * @returns {Promise<Document | null>}
 */
function request(url) {
  return new Promise((resolve) => {
    const call = new XMLHttpRequest();
    call.open("GET", url);
    call.responseType = "document";
    call.timeout = TIMEOUT;
    for (const [name, value] of Object.entries(credentials())) call.setRequestHeader(name, value);
    call.onloadend = () => {
      // During an outage, old data with its age says more than an error.
      const keepsData = call.status === 503 && url === shownAddress && !element("trouble") && !element("login");
      resolve(!keepsData && call.responseXML?.getElementById("main") ? call.responseXML : null);
    };
    call.send();
  });
}

/**
 * Makes a node equal to another one, except within elements that have `data-keep`.
 * @param {ChildNode} old
 * @param {ChildNode} fresh
 */
function update(old, fresh) {
  if (old instanceof Element && fresh instanceof Element && old.tagName === fresh.tagName && old.id === fresh.id) {
    if (old.hasAttribute("data-keep") || old.isEqualNode(fresh)) return;
    for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    const [olds, freshes] = [[...old.childNodes], [...fresh.childNodes]];
    for (const [at, node] of freshes.entries()) {
      const counterpart = olds[at];
      if (counterpart) update(counterpart, node);
      else old.append(node);
    }
    for (const node of olds.slice(freshes.length)) node.remove();
  } else if (!old.isEqualNode(fresh)) {
    old.replaceWith(fresh);
  }
}

/**
 * The number in a cell; `NaN` if it has a name instead. An empty cell stands for zero.
 * @param {string} text
 */
function amount(text) {
  const [, less, digits = "", unit = ""] = /^(<?)([\d,.]+) ?(\S*)$/.exec(text.replace(/^–?$/, "0")) ?? [];
  return Number(digits.replaceAll(",", "") || NaN) * (UNITS[unit] ?? NaN) * (less ? 0.5 : 1);
}

/**
 * Makes the heads of a page's tables buttons, and sorts the rows as the viewer has chosen.
 * @param {Document} page
 */
function sortTables(page) {
  for (const table of page.querySelectorAll("table")) {
    const [heads, body] = [table.rows[0], table.tBodies[0]];
    if (!table.hasAttribute("data-sort") || !heads || !body) continue;
    const order = orders.get(table.closest("section")?.id ?? "");
    for (const head of heads.cells) {
      if (!head.querySelector("button")) {
        const button = Object.assign(page.createElement("button"), { type: "button", className: "sort" });
        button.append(...head.childNodes);
        head.append(button);
      }
      if (head.cellIndex === order?.column) head.setAttribute("aria-sort", order.sign > 0 ? "ascending" : "descending");
      else head.removeAttribute("aria-sort");
    }
    if (!order) continue;
    const text = (/** @type {HTMLTableRowElement} */ row) => row.cells[order.column]?.textContent?.trim() ?? "";
    const rows = [...body.rows];
    const isNumeric = rows.every((row) => !Number.isNaN(amount(text(row))));
    rows.sort((one, other) => order.sign * (isNumeric ? amount(text(one)) - amount(text(other)) : text(one).localeCompare(text(other), "en", { numeric: true })));
    body.replaceChildren(...rows);
  }
}

/** @param {HTMLTableCellElement} head */
function sortBy(head) {
  const [section, column] = [head.closest("section")?.id ?? "", head.cellIndex];
  const before = orders.get(section);
  // The greatest numbers are the interesting ones.
  orders.set(section, { column, sign: before?.column === column ? -before.sign : head.matches(".n") ? -1 : 1 });
  sortTables(document);
}

/** Shows the page of the current address, or says how old the shown one is. */
async function load() {
  clearTimeout(timer);
  const [number, url] = [++requests, address()];
  const page = await request(url);
  if (number !== requests) return;
  document.documentElement.classList.remove("resuming");
  if (page) {
    const isOther = url !== shownAddress || page.body.dataset.needs !== document.body.dataset.needs;
    if (isOther) {
      // Nothing of another page may be kept.
      changes?.abort();
      element("main")?.replaceChildren();
    }
    if (page.body.dataset.needs === "token") sessionStorage.removeItem("token");
    document.title = page.title;
    sortTables(page);
    update(document.body, page.body);
    [shownAddress, shownAt] = [url, Date.now()];
    // The focused link has gone with its page.
    if (isOther && document.activeElement === document.body) element("main")?.focus({ preventScroll: true });
    if (isOther) element("login")?.querySelector("input")?.focus();
  }
  const offline = element("offline");
  if (offline) {
    const age = Math.round((Date.now() - shownAt) / 1000);
    offline.hidden = page !== null;
    offline.textContent = page ? "" : `The server does not answer. This page is ${age} s old.`;
  }
  goOn(page ? Number(document.body.dataset.refresh) : 2);
}

/**
 * Brings the controls up to date, and plans the next request.
 * @param {number} seconds until that request; zero for none
 */
function goOn(seconds) {
  const [pause, logout] = [element("pause"), element("logout")];
  if (pause) pause.textContent = isPaused ? "Resume" : "Pause";
  if (logout) logout.hidden = !sessionStorage.getItem("token");
  clearTimeout(timer);
  const live = element("changes");
  if (isPaused || document.hidden || !live) changes?.abort();
  if (isPaused || document.hidden) return;
  if (seconds > 0) timer = setTimeout(load, seconds * 1000);
  if (live && (!changes || changes.signal.aborted)) follow(live);
}

/**
 * Adds the changes of keys to a table while they happen. After a break, it continues with the next revision.
 * @param {HTMLElement} section
 */
async function follow(section) {
  const own = new AbortController();
  changes = own;
  const [status, body] = [element("change-count"), section.querySelector("tbody")];
  if (!status || !body) return;
  const url = new URL(section.dataset.source ?? "", location.href);
  url.search += `&from=${section.dataset.next || 0}`;
  try {
    const response = await fetch(url, { headers: credentials(), signal: own.signal });
    if (!response.ok || !response.body) throw new Error(await response.text());
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let read = await reader.read(); !read.done; read = await reader.read()) {
      const lines = (rest + read.value).split("\n");
      rest = lines.pop() ?? "";
      const batches = lines.map((line) => JSON.parse(line));
      const rows = batches.flatMap((batch) => batch.rows ?? []).slice(-ROWS_MAX);
      body.prepend(...rows.map(changeRow).reverse());
      while (body.rows.length > ROWS_MAX) body.deleteRow(-1);
      for (const { first, next } of batches) section.dataset.next = next || section.dataset.next || first || "";
      const count = batches.reduce((sum, batch) => sum + (batch.count ?? 0), Number(section.dataset.count ?? 0));
      section.dataset.count = String(count);
      status.textContent = `${count.toLocaleString("en")} so far${section.dataset.gap ?? ""}`;
      const end = batches.find((batch) => "end" in batch);
      if (end?.is_compacted) Object.assign(section.dataset, { next: "", gap: ", with a gap" });
      if (end) throw new Error(end.end);
    }
    throw new Error("The connection has ended.");
  } catch (error) {
    if (!own.signal.aborted) status.textContent = `interrupted: ${error instanceof Error ? error.message : error}`;
  }
  own.abort();
}

/** @param {{revision: string, kind: string, key: string, link: string | null, value: string}} change */
function changeRow({ revision, kind, key, link, value }) {
  const row = document.createElement("tr");
  const name = Object.assign(document.createElement("a"), { textContent: key }, link && { href: link });
  for (const [className, content] of /** @type {const} */ ([["n", revision], ["", kind], ["key", name], ["key", value]])) {
    Object.assign(row.insertCell(), { className }).append(content);
  }
  return row;
}

/** @param {HTMLFormElement} form */
const fields = (form) => new URLSearchParams([...new FormData(form)].map(([name, value]) => [name, String(value)]));

/** @param {HTMLFormElement} form */
async function logIn(form) {
  const sent = fetch("login", { method: "POST", headers: credentials(), body: fields(form) });
  const response = await sent.catch(() => null);
  const text = response ? await response.text() : "The server does not answer.";
  if (response?.ok) {
    sessionStorage.setItem("token", text);
    await load();
  } else {
    element("refusal")?.replaceChildren(text);
  }
}

/** @param {Element} button */
async function copy(button) {
  const code = button.previousElementSibling;
  if (!code) return;
  // Without TLS a browser has no clipboard, so the viewer copies the selection.
  getSelection()?.selectAllChildren(code);
  const isCopied = await navigator.clipboard?.writeText(code.textContent ?? "").then(() => true, () => false);
  button.textContent = isCopied ? "Copied" : "Selected";
}

/** @param {string} url */
async function visit(url) {
  history.pushState(null, "", url);
  const before = shownAddress?.split("?")[0];
  await load();
  if (before !== location.pathname) scrollTo(0, 0);
}

document.addEventListener("click", (event) => {
  const target = event.target instanceof Element ? event.target.closest("a[href], button, [data-at]") : null;
  const isPlain = !(event.ctrlKey || event.metaKey || event.shiftKey || event.altKey);
  if (target instanceof HTMLAnchorElement && !target.hash && isPlain) {
    event.preventDefault();
    visit(target.href);
  } else if (target?.hasAttribute("data-at")) {
    visit(`load?at=${target.getAttribute("data-at")}`);
  } else if (target?.parentElement instanceof HTMLTableCellElement && target.matches(".sort")) {
    sortBy(target.parentElement);
  } else if (target?.hasAttribute("data-copy")) {
    copy(target);
  } else if (target?.id === "pause") {
    isPaused = !isPaused;
    // A response that is on its way must not change a paused page.
    requests++;
    goOn(0.001);
  } else if (target?.id === "logout") {
    sessionStorage.removeItem("token");
    location.replace("./");
  }
});

document.addEventListener("submit", (event) => {
  const form = event.target;
  if (!(form instanceof HTMLFormElement)) return;
  event.preventDefault();
  if (form.id === "login") logIn(form);
  else visit(`${form.action}?${fields(form)}`);
});

document.addEventListener("visibilitychange", () => goOn(Number(document.body.dataset.refresh) && 0.001));

// Also after a link with a new key was opened in this tab.
addEventListener("popstate", () => {
  const hadHash = location.hash.startsWith("#key=");
  takeKey();
  if (hadHash || address() !== shownAddress) load();
});

takeKey();
document.documentElement.classList.toggle("resuming", Object.keys(credentials()).length > 0);
document.addEventListener("DOMContentLoaded", () => {
  shownAddress = address();
  sortTables(document);
  // The browser has asked without credentials.
  if (Object.keys(credentials()).length > 0) load();
  else goOn(Number(document.body.dataset.refresh));
});
