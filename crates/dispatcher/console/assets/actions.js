// Runs the buttons that call the REST API. Their data attributes describe the request.

import { closest, find, messageOf, navigate, notify, showDialog } from "./dom.js";
import { call } from "./http.js";
import { refresh } from "./live.js";

/** @typedef {{node: string, file: string, state: string, detail?: string}} Finding */
/** @typedef {{clean: boolean, rows: Finding[], repair?: {node: string, state: string}[]}} CheckResult */

export function startActions() {
  document.addEventListener("click", async (event) => {
    const href = closest(event, "[data-href]")?.getAttribute("data-href");
    if (href) location.assign(href);
    const button = closest(event, "button[data-method]");
    if (!(button instanceof HTMLElement) || button.ariaBusy) return;
    const title = button.ariaLabel ?? "";
    button.ariaBusy = "true";
    try {
      await run(button, title);
    } catch (error) {
      showDialog({ title, text: `The request failed. ${messageOf(error)}` });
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
    const text = killed.length > 0 ? `${confirm} This kills the following jobs:` : confirm;
    if (!(await showDialog({ title, text, items: killed, confirm: label }))) return;
  }
  const response = await call(method, url);
  if (next) return navigate(next, done);
  if (report === "check") showDialog({ title, ...describeCheck(response) });
  else notify(done);
  await refresh();
  if (!button.isConnected) find("main").focus({ preventScroll: true });
}

/**
 * Asks which jobs a forced removal would end now; the page may be older.
 * @param {string} url
 */
async function jobsKilledBy(url) {
  /** @type {{refs: {jobs: {job: string, run: string}[]}}} */
  const preview = await call("DELETE", `${url}&dry-run=true`);
  return preview.refs.jobs.map(({ job, run }) => `${run} (job ${job})`);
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
