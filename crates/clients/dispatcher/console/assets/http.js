// Sends requests to the dispatcher. XMLHttpRequest reports upload progress, and parses a page without running anything
// in it, which fetch does not.

/** Longer than the dispatcher's own deadline for a page and for a token's lookup. */
const POLL_TIMEOUT_MS = 15000;
/** Longer than the dispatcher waits for a write to the store, or for the job of a deleted run to stop. */
const CALL_TIMEOUT_MS = 60000;

/** The prefix of all routes behind a reverse proxy. */
export const root = document.body.dataset.root ?? "";

/**
 * @param {XMLHttpRequest} request
 * @param {XMLHttpRequestBodyInit | null} body
 */
function complete(request, body) {
  return new Promise((resolve) => {
    request.addEventListener("loadend", resolve);
    request.send(body);
  });
}

/**
 * Reads one of the console's routes in the background. The status is 0 if the dispatcher did not respond.
 * @param {string} url
 * @param {"document" | "arraybuffer"} type
 */
export async function poll(url, type) {
  const request = new XMLHttpRequest();
  request.open("GET", url);
  request.responseType = type;
  request.timeout = POLL_TIMEOUT_MS;
  request.setRequestHeader("X-Console-Poll", "true");
  await complete(request, null);
  const reported = request.getResponseHeader("x-console-status");
  // The console reports its errors in headers, so any other failure is a proxy's.
  const status = reported ? Number(reported) : request.status === 200 ? 200 : 0;
  return { status, request, error: decodeURIComponent(request.getResponseHeader("x-console-error") ?? "") };
}

/**
 * @typedef {object} Reply
 * @property {number} status 0 if no response arrived.
 * @property {string | null} code The code of an error.
 * @property {any} json Null if the body is not JSON, as in a proxy's error.
 * @property {string} error What to tell the user if the request failed.
 */

/**
 * @typedef {object} Payload
 * @property {XMLHttpRequestBodyInit} [body]
 * @property {Record<string, string>} [headers]
 * @property {(progress: ProgressEvent) => void} [onUpload]
 * @property {number} [timeoutMs] 0 for none.
 */

/**
 * Sends one request to the REST API. A request that changes something must go through `change` in changes.js.
 * @param {string} method
 * @param {string} url
 * @param {Payload} payload
 * @returns {Promise<Reply>}
 */
export async function exchange(method, url, { body, headers, onUpload, timeoutMs = CALL_TIMEOUT_MS }) {
  const request = new XMLHttpRequest();
  request.open(method, url);
  request.responseType = "json";
  request.timeout = timeoutMs;
  // A page has at most one form that creates something, and the dispatcher ignores the team of any other request.
  const team = document.querySelector("select[name=team]");
  if (team instanceof HTMLSelectElement) request.setRequestHeader("X-Metastore-Team", team.value);
  for (const [name, value] of Object.entries(headers ?? {})) request.setRequestHeader(name, value);
  if (onUpload) request.upload.addEventListener("progress", onUpload);
  await complete(request, body ?? null);
  return { status: request.status, code: request.getResponseHeader("x-error-code"), json: request.response, error: errorOf(request) };
}

/** @param {XMLHttpRequest} request */
function errorOf({ status, response }) {
  if (status === 0) return "The dispatcher did not respond.";
  if (status === 401) return "Your login has ended. Log in again in another tab, and then retry.";
  // Flink's routes start their messages with a Java class.
  return response?.errors?.[0]?.replace(/^org\.apache\.flink\.\S+: /, "") ?? `The response has HTTP status ${status}.`;
}

/**
 * Sends a request that changes nothing, such as a dry run, and returns the JSON of its response.
 * @param {string} method
 * @param {string} url
 * @param {string} [body]
 * @returns {Promise<any>}
 */
export async function read(method, url, body) {
  const { status, json, error } = await exchange(method, url, { body });
  if (status === 0 || status >= 300) throw new Error(error);
  return json;
}
