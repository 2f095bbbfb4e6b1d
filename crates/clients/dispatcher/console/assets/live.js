// Keeps a page current: fetches it again and changes only what differs, so that focus, selection and scrolling stay.
//
// Polling holds no connection, so it works through any proxy, with any number of tabs, and across dispatchers.

import { find } from "./dom.js";
import { poll, root } from "./http.js";

let timer = 0;
/** Counts refreshes, so that a slow response cannot overwrite a later one. */
let generation = 0;
let updatedAt = new Date();

export function startRefresh() {
  document.addEventListener("visibilitychange", () => find("main").dataset.refresh && refresh());
  schedule();
}

function schedule() {
  const interval = find("main").dataset.refresh;
  if (interval) timer = setTimeout(refresh, Number(interval));
}

export async function refresh() {
  clearTimeout(timer);
  const own = ++generation;
  if (document.hidden) return;
  const { status, error, request } = await poll(location.href, "document");
  if (own !== generation) return;
  const fresh = /** @type {Document | null} */ (request.response);
  const main = fresh?.querySelector("main");
  if (status === 401) {
    const next = location.pathname.slice(root.length) + location.search;
    location.assign(`${root}/ui/login?${new URLSearchParams({ next })}`);
    return;
  }
  if (status === 0 || !fresh || !main) {
    showOutage("The dispatcher is unreachable.");
  } else if (status >= 500) {
    showOutage(status === 503 ? "The store has no quorum, or this dispatcher cannot reach it." : `Error: ${error}.`);
  } else {
    showOutage("");
    updatedAt = new Date();
    document.title = fresh.title;
    const top = fresh.getElementById("top");
    if (top) patch(find("#top"), top);
    patch(find("main"), main);
    document.dispatchEvent(new Event("refreshed"));
  }
  schedule();
}

/** @param {string} problem Empty if there is none. */
function showOutage(problem) {
  const text = problem && `${problem} This page is from ${updatedAt.toISOString().slice(11, 19)} UTC and will update by itself.`;
  const banner = find("#outage");
  // A screen reader would announce the same text again.
  if (banner.textContent !== text) banner.textContent = text;
}

/**
 * Makes a node equal to one of the same kind. The content of an element with `data-keep` belongs to the user or to
 * another script, and is left alone.
 * @param {Node} shown
 * @param {Node} fresh
 */
function patch(shown, fresh) {
  if (!(shown instanceof Element && fresh instanceof Element)) {
    if (shown.nodeValue !== fresh.nodeValue) shown.nodeValue = fresh.nodeValue;
    return;
  }
  for (const { name } of [...shown.attributes]) {
    if (!fresh.hasAttribute(name) && name !== "aria-busy" && name !== "open") shown.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (shown.getAttribute(name) !== value) shown.setAttribute(name, value);
  }
  if (!fresh.hasAttribute("data-keep")) patchChildren(shown, fresh);
}

/**
 * Identifies a node across refreshes. A button is identified by its request, so that a click in progress never lands on
 * another action.
 * @param {Node} node
 */
function keyOf(node) {
  if (!(node instanceof Element)) return node.nodeName;
  return `${node.nodeName} ${node.id || `${node.getAttribute("data-method")} ${node.getAttribute("data-url")}`}`;
}

/**
 * @param {Element} shown
 * @param {Element} fresh
 */
function patchChildren(shown, fresh) {
  const [rest, wanted] = [[...shown.childNodes], [...fresh.childNodes]];
  for (const child of wanted) {
    const key = keyOf(child);
    const isUnique = child instanceof Element && child.id !== "";
    // A node without an id matches only in place, so that it cannot skip over one that must stay.
    const at = (isUnique ? rest : rest.slice(0, 1)).findIndex((node) => keyOf(node) === key);
    const skipped = rest.splice(0, at + 1);
    const match = skipped.pop();
    for (const node of skipped) node.remove();
    if (match) patch(match, child);
    else shown.insertBefore(child, rest[0] ?? null);
  }
  for (const node of rest) node.remove();
}
