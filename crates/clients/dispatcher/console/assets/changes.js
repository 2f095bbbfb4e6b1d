// Sends every request that changes something, so that it acts once or the user learns that its outcome is unknown.
//
// The rule is that of metactl. A change that got no response is repeated with the same id. Once an attempt may have been
// applied, the change succeeds or its outcome stays unknown, whatever the later attempts get. Until it succeeds, it stays in
// sessionStorage, so that a press after an error or a reload sends the same id.
//
// A browser also repeats a request by itself if a reused connection closes, and does not tell the script. So even the first
// response that arrives here may be that of a repeat, and even a rejected change keeps its id for the next press.

import { showDialog } from "./dom.js";
import { exchange, root } from "./http.js";

/** The prefix of the unsettled changes in sessionStorage. */
const STORED = "metastore-change ";
/** The pause before each repeat. */
const BACKOFF_MS = [300, 1000];
/** A server error with a code is a verdict, except for these. */
const OPEN_CODES = ["UNKNOWN", "COORDINATOR_LOST"];

/**
 * @typedef {object} Rule Why the requests to a route are safe to repeat.
 * @property {RegExp} route Matches the method and the path.
 * @property {"query" | "header" | "body"} [id] Where the dispatcher reads the id by which it recognizes a repeat.
 * @property {boolean} [removes] A request that finds nothing has succeeded.
 * @property {string} [busy] The code of the rejection that a repeat gets while an earlier attempt is in progress.
 * @property {boolean} [isSlow] The response takes as long as the files need, so it has no timeout.
 */

/**
 * A request to any other route is sent once, and is never called safe to repeat.
 * @type {Rule[]}
 */
const RULES = [
  { route: /^POST \/deployments\/[^/]+\/(restart|rollback|savepoint)$/, id: "query" },
  { route: /^POST \/schedules\/[^/]+\/(trigger|backfill)$/, id: "query" },
  { route: /^POST \/jobs\/[^/]+\/snapshots$/, id: "query" },
  { route: /^POST \/jars\/upload$/, id: "header", isSlow: true },
  { route: /^POST \/run-async$/, id: "body", isSlow: true },
  // These ask for a state, so a repeat changes nothing.
  { route: /^POST \/(deployments|schedules)\/[^/]+\/(suspend|pause|resume|dismiss)$/ },
  { route: /^(PUT \/(secrets|quotas|schedules|nodes)\/|POST \/nodes\/[^/]+\/dead$|PATCH \/jobs\/)/ },
  { route: /^PUT \/icp\//, busy: "IN_PROGRESS", isSlow: true },
  { route: /^POST \/icp\/.+\/check$/, isSlow: true },
  { route: /^(DELETE \/|POST \/outage\/jobs\/[^/]+\/kill$)/, removes: true },
];

/**
 * @typedef {object} Unsettled A change that has not succeeded. Its body is not kept, because it may be a secret.
 * @property {string} id
 * @property {string} title
 * @property {boolean} isKeyed Whether the dispatcher recognizes the id.
 * @property {"nothing" | "unknown" | "rejected"} told What the user was told of its outcome.
 */

/**
 * @typedef {object} Change
 * @property {string} title Names the change for the user.
 * @property {string} method
 * @property {string} url
 * @property {XMLHttpRequestBodyInit} [body]
 * @property {(progress: ProgressEvent) => void} [onUpload]
 * @property {string} [name] Identifies the change across presses and reloads. The default is its method and URL.
 * @property {string} [id] The default is the id of an unsettled change of this name, or else a random one.
 */

/** The names of the changes that earlier pages have left unsettled, and that this page has not sent again. */
const inherited = new Set(Object.keys(sessionStorage).filter((key) => key.startsWith(STORED)).map((key) => key.slice(STORED.length)));

/** The error of a change whose every response was a rejection. */
export class Rejected extends Error {
  /** @param {import("./http.js").Reply} reply */
  constructor({ error, code }) {
    super(error);
    this.code = code;
  }
}

/** The error of a change that may have been applied. */
export class OutcomeUnknown extends Error {}

/**
 * Sends a change. `isResent` is true if it had the id of an earlier press, so that it may have added nothing to that press.
 * @param {Change} request
 * @returns {Promise<{json: any, isResent: boolean}>}
 */
export async function change(request) {
  const { title, method, url, name = `${method} ${url}` } = request;
  const rule = RULES.find(({ route }) => route.test(`${method} ${url.slice(root.length).split("?")[0]}`));
  const earlier = unknownChange(name);
  const id = request.id ?? load(name)?.id ?? randomId();
  const entry = { id, title, isKeyed: Boolean(rule?.id) };
  store(name, { ...entry, told: "nothing" });
  inherited.delete(name);

  const { reply, mayBeApplied } = await sendWithRepeats(request, id, rule);
  const isResent = earlier?.id === id;
  if (hasSucceeded(reply, rule)) {
    settle(name);
    return { json: reply.json, isResent: isResent && entry.isKeyed };
  }
  if (isInvalid(reply) || !(mayBeApplied || isResent)) {
    store(name, earlier ?? { ...entry, told: "rejected" });
    throw isResent ? new Error(reply.error) : new Rejected(reply);
  }
  store(name, { ...entry, told: "unknown" });
  const cause = reply.error.replace(/\.?$/, ".");
  if (!isTransient(reply, rule)) throw new OutcomeUnknown(`${cause} An earlier attempt may have been applied, so the outcome is unknown.`);
  throw new OutcomeUnknown(`${cause} The outcome is unknown. ${rule ? "It is safe to try again in this tab." : "Check it before you try again."}`);
}

/**
 * Returns the last reply, and whether any attempt may have been applied.
 * @param {Change} request
 * @param {string} id
 * @param {Rule | undefined} rule
 */
async function sendWithRepeats({ method, url, body, onUpload }, id, rule) {
  const target = rule?.id === "query" ? `${url}${url.includes("?") ? "&" : "?"}request-id=${id}` : url;
  const headers = rule?.id === "header" ? { "Idempotency-Key": encodeURIComponent(id) } : undefined;
  const pauses = rule ? [...BACKOFF_MS] : [];
  let mayBeApplied = false;
  for (;;) {
    const reply = await exchange(method, target, { body, headers, onUpload, timeoutMs: rule?.isSlow ? 0 : undefined });
    mayBeApplied ||= leavesOutcomeOpen(reply, rule);
    const pause = isTransient(reply, rule) ? pauses.shift() : undefined;
    if (pause === undefined) return { reply, mayBeApplied };
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}

/** @typedef {(reply: import("./http.js").Reply, rule?: Rule) => boolean} Verdict */

/** @type {Verdict} */
const hasSucceeded = ({ status, code, json }, rule) => {
  // A body that is not JSON is a proxy's, such as its login page.
  if (json === null) return false;
  return (status >= 200 && status < 300) || (rule?.removes === true && (status === 404 || code === "NO_SUCH_JAR"));
};

/** @type {Verdict} */
const leavesOutcomeOpen = ({ status, code, json }, rule) => {
  if (code) return OPEN_CODES.includes(code) || code === rule?.busy;
  // Status 0 is no response, and a success without JSON may have been cut off.
  return [500, 502, 503, 504].includes(status) || (status < 300 && json === null);
};

/** @type {Verdict} */
const isTransient = (reply, rule) => leavesOutcomeOpen(reply, rule) || reply.code === "OVERLOADED";

/**
 * Every attempt of an invalid request gets the same rejection.
 * @type {Verdict}
 */
const isInvalid = ({ status }) => [400, 413, 415, 422].includes(status);

/** `crypto.randomUUID` exists only with HTTPS. */
function randomId() {
  return crypto.getRandomValues(new BigUint64Array(1)).join();
}

/**
 * @param {string} name
 * @param {Unsettled} entry
 */
function store(name, entry) {
  sessionStorage.setItem(STORED + name, JSON.stringify(entry));
}

/**
 * @param {string} name
 * @returns {Unsettled | null}
 */
function load(name) {
  return JSON.parse(sessionStorage.getItem(STORED + name) ?? "null");
}

/**
 * Returns the change of this name if its outcome is unknown.
 * @param {string} name
 */
export function unknownChange(name) {
  const entry = load(name);
  return entry?.told === "rejected" ? null : entry;
}

/**
 * Forgets a change whose outcome is known.
 * @param {string} name
 */
export function settle(name) {
  sessionStorage.removeItem(STORED + name);
}

/**
 * Returns the notice of a change that has succeeded.
 * @param {string} done
 * @param {{isResent: boolean}} outcome
 */
export function noticeOf(done, { isResent }) {
  return isResent ? `${done} This was your earlier request, which acted once.` : done;
}

/** Reports the changes whose responses had not arrived when the user reloaded or left their page. */
export function reportInterrupted() {
  const items = [];
  for (const name of inherited) {
    const entry = load(name);
    if (entry?.told !== "nothing") continue;
    store(name, { ...entry, told: "unknown" });
    items.push(entry.title);
  }
  if (items.length === 0) return;
  const text = "The page was reloaded or left before the response arrived. This may or may not have been applied:";
  showDialog({ title: "The outcome is unknown", text, items });
}
