// Runs the buttons that call the REST API. Their data attributes describe the request.

import { OutcomeUnknown, change, noticeOf, unknownChange } from "./changes.js";
import { closest, find, messageOf, navigate, notify, showDialog } from "./dom.js";
import { exchange } from "./http.js";
import { refresh } from "./live.js";

/** @typedef {{node: string, file: string, state: string, detail?: string}} Finding */
/** @typedef {{clean: boolean, rows: Finding[], repair?: {node: string, state: string}[]}} CheckResult */

/** The usual interval of a double click. Touch screens and keyboards do not count clicks. */
const DOUBLE_PRESS_MS = 500;
const RESENT = "The outcome of your earlier request is unknown, so this sends that request again, and not a new one.";

/** When a button that needs no confirmation was last pressed. */
let pressedAt = -Infinity;

export function startActions() {
  // The second click of a double click may land on what the first has put there: Uncordon, or a dialog's button.
  const dropSecondClick = (/** @type {MouseEvent} */ event) => {
    if (event.detail < 2 || !closest(event, "button[data-method], form button")) return;
    event.preventDefault();
    event.stopPropagation();
  };
  document.addEventListener("click", dropSecondClick, { capture: true });
  document.addEventListener("click", async (event) => {
    const href = closest(event, "[data-href]")?.getAttribute("data-href");
    if (href) location.assign(href);
    const button = closest(event, "button[data-method]");
    if (!(button instanceof HTMLElement) || button.ariaBusy) return;
    if (!button.dataset.confirm) {
      if (event.timeStamp - pressedAt < DOUBLE_PRESS_MS) return;
      pressedAt = event.timeStamp;
    }
    const title = button.ariaLabel ?? "";
    button.ariaBusy = "true";
    try {
      await run(button, title);
    } catch (error) {
      showDialog({ title, text: error instanceof OutcomeUnknown ? error.message : `The request failed. ${messageOf(error)}` });
    } finally {
      button.ariaBusy = null;
    }
  });
}

/**
 * @param {HTMLElement} button
 * @param {string} title
 */
async function run(button, title) {
  const { method = "", url = "", confirm, done = "", next, report } = button.dataset;
  const label = button.textContent ?? "";
  if (confirm) {
    const killed = report === "forced-removal" ? await jobsKilledBy(url) : [];
    let text = killed.length > 0 ? `${confirm} This kills the following jobs:` : confirm;
    if (unknownChange(`${method} ${url}`)?.isKeyed) text = RESENT;
    if (!(await showDialog({ title, text, items: killed, confirm: label }))) return;
  }
  const outcome = await change({ title, method, url });
  if (next) return navigate(next, noticeOf(done, outcome));
  if (report === "check") showDialog({ title, ...describeCheck(outcome.json) });
  else notify(noticeOf(done, outcome));
  await refresh();
  if (!button.isConnected) find("main").focus({ preventScroll: true });
}

/**
 * Asks which jobs a forced removal would end now; the page may be older.
 * @param {string} url
 */
async function jobsKilledBy(url) {
  const { status, json, error } = await exchange("DELETE", `${url}&dry-run=true`, {});
  // An earlier press may have removed the package.
  if (status === 404) return [];
  if (status !== 200) throw new Error(error);
  /** @type {{job: string, run: string}[]} */
  const jobs = json.refs.jobs;
  return jobs.map(({ job, run }) => `${run} (job ${job})`);
}

/** @param {CheckResult} result */
function describeCheck({ clean, rows, repair }) {
  if (clean) return { text: `Every copy matches the manifest. Nodes checked: ${rows.length}.` };
  const findings = rows
    .filter(({ state }) => state !== "OK")
    .map(({ node, file, state, detail }) => `${node}: ${file === "*" ? "" : `${file} is `}${state}${detail ? `, ${detail}` : ""}`);
  if (rows.length === 0) return { text: "No node has a copy." };
  const waiting = repair?.filter(({ state }) => state === "WAITING") ?? [];
  const repairs = waiting.map(({ node }) => `${node}: the repair waits for running jobs`);
  let remedy = "No node has shown an intact copy. If none has one, create the package again with the same files.";
  if (rows.some(({ state }) => state === "OK")) {
    remedy = repair ? "Damaged copies are being replaced from an intact one." : "Repair replaces damaged copies.";
  }
  return { text: `Some copies are damaged or could not be checked. ${remedy}`, items: [...findings, ...repairs] };
}
