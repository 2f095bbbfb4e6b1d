// Shows a window of a job's output, and follows its end. The page never holds more than the window, whatever the size
// of the output or the speed at which it grows.

import { closest, find, formatBytes } from "./dom.js";
import { poll } from "./http.js";

/** The dispatcher's limit for one response. */
const WINDOW_BYTES = 64 * 1024;
const POLL_MS = 1000;
// eslint-disable-next-line no-control-regex -- these are a terminal's colour and cursor codes
const TERMINAL_CODES = /\x1b\[[0-9;?]*[A-Za-z]/g;

/** The bytes on the page, from `start` in the stream at `url`. `size` is the length of that stream. */
let shown = emptyWindow("");
/**
 * Where the user has moved the window, or null to follow the end.
 * @type {number | null}
 */
let position = null;
let timer = 0;
/** Counts reads, so that a slow response cannot overwrite a later one. */
let generation = 0;

/** @param {string} url */
function emptyWindow(url) {
  return { url, start: 0, bytes: new Uint8Array(), size: 0, text: "", followsGap: false, isTailOnly: false, isFinal: false };
}

export function startOutput() {
  // A refresh adds the element when the job starts, and changes its URL at each new attempt.
  document.addEventListener("refreshed", () => {
    if (document.getElementById("output")?.dataset.url !== shown.url) read();
  });
  document.addEventListener("visibilitychange", read);
  document.addEventListener("click", (event) => {
    const target = closest(event, "[data-output]")?.getAttribute("data-output");
    if (!target) return;
    const earlier = Math.max(shown.start - WINDOW_BYTES, 0);
    const later = shown.start + shown.bytes.length;
    position = { start: 0, earlier, later: later + WINDOW_BYTES < shown.size ? later : null }[target] ?? null;
    shown = { ...emptyWindow(shown.url), text: shown.text };
    read();
  });
  read();
}

async function read() {
  clearTimeout(timer);
  const own = ++generation;
  const { url, ended, missing } = document.getElementById("output")?.dataset ?? {};
  if (!url || document.hidden) return;
  if (url !== shown.url) {
    [shown, position] = [emptyWindow(url), null];
    find("#output-text").replaceChildren();
  }
  if (shown.isFinal) return;
  const end = shown.start + shown.bytes.length;
  let wanted = position ?? (end || -WINDOW_BYTES);
  let response = await poll(`${url}&offset=${wanted}`, "arraybuffer");
  if (position === null && end > 0 && header(response, "x-log-size") > end + WINDOW_BYTES) {
    wanted = -WINDOW_BYTES;
    response = await poll(`${url}&offset=${wanted}`, "arraybuffer");
  }
  if (own !== generation) return;
  if (response.status === 200) {
    const offset = header(response, "x-log-offset");
    shown.size = header(response, "x-log-size");
    const followsGap = offset > (wanted < 0 ? Math.max(shown.size + wanted, 0) : wanted);
    const bytes = new Uint8Array(response.request.response);
    add(offset, bytes);
    shown.followsGap = followsGap || (shown.followsGap && shown.bytes.length < WINDOW_BYTES);
    shown.isTailOnly = response.request.getResponseHeader("x-log-tail-only") !== null;
    shown.isFinal = position !== null || (ended !== undefined && offset + bytes.length >= shown.size);
    render(end === 0);
  } else if (response.status === 404 && missing) {
    find("#output-status").textContent = missing;
  } else {
    find("#output-status").textContent = `Cannot read the output: ${response.error || "the dispatcher is unreachable"}.`;
  }
  timer = setTimeout(read, POLL_MS);
}

/**
 * @param {{request: XMLHttpRequest}} response
 * @param {string} name
 */
function header({ request }, name) {
  return Number(request.getResponseHeader(name));
}

/**
 * Appends bytes to the window if they continue it, and otherwise replaces it.
 * @param {number} offset
 * @param {Uint8Array} bytes
 */
function add(offset, bytes) {
  const kept = offset === shown.start + shown.bytes.length ? shown.bytes : new Uint8Array();
  const joined = new Uint8Array(kept.length + bytes.length);
  joined.set(kept);
  joined.set(bytes, kept.length);
  shown.bytes = joined.slice(-WINDOW_BYTES);
  shown.start = offset + bytes.length - shown.bytes.length;
}

/** @param {boolean} hasMoved Whether the window was just opened or moved. */
function render(hasMoved) {
  const pre = find("#output-text");
  const wasAtEnd = pre.scrollHeight - pre.scrollTop - pre.clientHeight < 40;
  // With `stream`, a character whose last bytes have not arrived is held back.
  const text = new TextDecoder().decode(shown.bytes, { stream: true }).replace(TERMINAL_CODES, "");
  // Appending keeps the user's selection.
  if (!text.startsWith(shown.text)) pre.textContent = text;
  else if (text !== shown.text) pre.append(text.slice(shown.text.length));
  shown.text = text;
  if (position !== null) pre.scrollTop = 0;
  else if (wasAtEnd || hasMoved) pre.scrollTop = pre.scrollHeight;

  const isPartial = shown.bytes.length < shown.size;
  find("#output-status").textContent = describe(isPartial);
  for (const button of find("#output").querySelectorAll("button")) {
    const isBackward = button.dataset.output === "start" || button.dataset.output === "earlier";
    button.hidden = !isPartial || shown.isTailOnly;
    button.disabled = isBackward ? shown.start === 0 : position === null;
  }
}

/** @param {boolean} isPartial */
function describe(isPartial) {
  const [length, size] = [formatBytes(shown.bytes.length), formatBytes(shown.size)];
  if (shown.isTailOnly) return `The node cannot serve the output. This is the stored end: ${length} of ${size}.`;
  if (shown.size === 0) return shown.isFinal ? "The attempt wrote nothing to this stream." : "No output yet.";
  const gap = shown.followsGap ? ". The node has dropped the part before it (a full disk, or job.output.max-bytes)." : "";
  if (position === null) return `${isPartial ? `The last ${length} of ${size}` : size}${shown.isFinal ? "" : ", following"}${gap}`;
  return `${length} from byte ${shown.start.toLocaleString("en")} of ${size}${gap || "."}`;
}
