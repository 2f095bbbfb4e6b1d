// Sends requests to the dispatcher. XMLHttpRequest reports upload progress, and parses a page without running anything
// in it, which fetch does not.

/** Longer than the dispatcher's own deadline for a page and for a token's lookup. */
const POLL_TIMEOUT_MS = 15000;

/** The prefix of all routes behind a reverse proxy. */
export const root = document.body.dataset.root ?? "";

/** The error of a request that certainly changed nothing. */
export class Rejected extends Error {}

/**
 * @param {XMLHttpRequest} request
 * @param {XMLHttpRequestBodyInit | null} body
 * @returns {Promise<boolean>} Whether a response arrived.
 */
function complete(request, body) {
  return new Promise((resolve) => {
    request.addEventListener("loadend", () => resolve(request.status !== 0));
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
 * Calls the REST API and returns the JSON of its response.
 * @param {string} method
 * @param {string} url
 * @param {XMLHttpRequestBodyInit | null} body
 * @param {(progress: ProgressEvent) => void} [onUpload]
 * @returns {Promise<any>}
 */
export async function call(method, url, body = null, onUpload) {
  const request = new XMLHttpRequest();
  request.open(method, url);
  request.responseType = "json";
  // A page has at most one form that creates something, and the dispatcher ignores the team of any other request.
  const team = document.querySelector("select[name=team]");
  if (team instanceof HTMLSelectElement) request.setRequestHeader("X-Metastore-Team", team.value);
  if (onUpload) request.upload.addEventListener("progress", onUpload);
  if (!(await complete(request, body))) {
    throw new Error("The dispatcher did not respond, so the outcome is unknown. It is safe to try again.");
  }
  if (request.status === 401) throw new Error("Your login has ended. Log in again in another tab, and then retry.");
  if (request.status >= 300) {
    const message = request.response?.errors?.[0] ?? `The request failed with HTTP status ${request.status}.`;
    // Flink's routes start their messages with a Java class.
    throw new (request.status < 500 ? Rejected : Error)(message.replace(/^org\.apache\.flink\.\S+: /, ""));
  }
  return request.response;
}
