// Sends the forms that submit a run, create a package, put a secret, set a quota, and create or backfill a schedule.

import { parsePairs, splitArguments } from "./arguments.js";
import { Rejected, change, noticeOf, settle, unknownChange } from "./changes.js";
import { closest, find, formatBytes, messageOf, navigate, notify, showDialog } from "./dom.js";
import { poll, read, root } from "./http.js";

/** The name of a submission among the unsettled changes. The upload of its JAR shares it, and its id is the trigger id. */
const SUBMISSION = "submit-run";

/**
 * The id of each file that was uploaded, so that a retry does not upload it again.
 * @type {WeakMap<File, string>}
 */
const uploadedJars = new WeakMap();

/** The choice of a JAR that is stored only with the run that the form repeats. */
const EARLIER_JAR = "earlier";

export function startForms() {
  document.addEventListener("submit", ({ target: form }) => {
    if (!(form instanceof HTMLFormElement)) return;
    if (form.id === "submit-run") send(form, submitRun);
    if (form.id === "create-package") send(form, createPackage);
    if (form.id === "put-secret") send(form, putSecret);
    if (form.id === "set-quota") send(form, setQuota);
    if (form.id === "create-schedule") send(form, createSchedule);
    if (form.id === "backfill") send(form, backfill);
  });
  document.addEventListener("change", (event) => {
    const form = closest(event, "#create-schedule");
    if (form instanceof HTMLFormElement) showDueTimes(form);
  });
  document.addEventListener("change", (event) => {
    const select = closest(event, "select[name=jarId]");
    if (select instanceof HTMLSelectElement) find("#new-jar").toggleAttribute("disabled", select.value !== "");
  });
  document.addEventListener("change", (event) => {
    const field = closest(event, "select[name=jarId], select[name=jar], input[name=packages], input[name=files]");
    if (field instanceof HTMLSelectElement) proposeTeam([...field.selectedOptions]);
    if (field instanceof HTMLInputElement) proposeTeam(packagesIn(field.value));
  });
  document.addEventListener("change", (event) => {
    const field = closest(event, "#put-secret [name=name]");
    if (!(field instanceof HTMLInputElement)) return;
    proposeTeam([...(field.list?.options ?? [])].filter(({ value }) => value === field.value.trim()));
  });
  document.addEventListener("input", (event) => closest(event, "[name=arguments]") && showArguments());
  showArguments();
  // After the back button, filters must show what the URL has, and not what was typed last.
  addEventListener("pageshow", () => document.querySelector("[data-filters]")?.closest("form")?.reset());
  // Keeps empty fields out of the URL.
  document.addEventListener("formdata", (event) => {
    if (!closest(event, "[data-filters]")) return;
    const fields = [...event.formData];
    for (const [name] of fields) event.formData.delete(name);
    for (const [name, value] of fields) if (value !== "") event.formData.append(name, value);
  });
}

/** Tells of a submission whose response did not arrive, if its run exists. Otherwise the form keeps its trigger id. */
export async function resumeSubmission() {
  const earlier = unknownChange(SUBMISSION);
  if (!earlier) return;
  const field = document.querySelector("#submit-run [name=triggerId]");
  // The user may submit before the run is looked up.
  if (field instanceof HTMLInputElement) field.value = earlier.id;
  const { status } = await poll(runUrl(earlier.id), "document");
  if (status !== 200 || document.querySelector("#submit-run [aria-busy]")) return;
  settle(SUBMISSION);
  const accepted = `Run ${earlier.id} was accepted, although its response did not arrive.`;
  if (!(field instanceof HTMLInputElement)) return notify(accepted);
  if (field.value === earlier.id) field.value = field.defaultValue;
  const text = `${accepted} This form starts another run.`;
  if (await showDialog({ title: "The run is submitted", text, confirm: "Open the run", isRisky: false })) location.assign(runUrl(earlier.id));
}

/** @param {string} triggerId */
function runUrl(triggerId) {
  return `${root}/ui/runs/${encodeURIComponent(triggerId)}`;
}

/**
 * Selects the team that owns one of the chosen JARs, packages or secrets, if the user works for it. It never clears the team, because
 * every viewer reads the output of a personal run.
 * @param {HTMLOptionElement[]} chosen
 */
function proposeTeam(chosen) {
  const select = document.querySelector("select[name=team]");
  if (!(select instanceof HTMLSelectElement)) return;
  const team = [...select.options].find(({ value }) => chosen.some(({ dataset }) => dataset.team === value));
  if (team) team.selected = true;
}

/** Lists the arguments as they are split, because a stray pair of quotes joins words without an error. */
function showArguments() {
  const field = document.querySelector("[name=arguments]");
  if (!(field instanceof HTMLTextAreaElement)) return;
  /** @type {string[]} */
  let words = [];
  try {
    words = splitArguments(field.value);
  } catch {
    // A quote is open while the user types. Sending the form reports it.
  }
  find("#argument-list").replaceChildren(...words.map((word) => Object.assign(document.createElement("li"), { textContent: word })));
}

/**
 * Returns the suggested packages that a field names, with or without a version.
 * @param {string} text
 */
function packagesIn(text) {
  const nameOf = (/** @type {string} */ id) => id.split(":")[0];
  const names = text.split(/[\s,]+/).map(nameOf);
  const suggested = document.querySelector("#package-names")?.querySelectorAll("option") ?? [];
  return [...suggested].filter(({ value }) => names.includes(nameOf(value)));
}

/**
 * @param {HTMLFormElement} form
 * @param {(form: HTMLFormElement) => Promise<void>} action
 */
async function send(form, action) {
  const button = find("form button.primary");
  if (button.ariaBusy) return;
  button.ariaBusy = "true";
  button.scrollIntoView({ block: "nearest" });
  find("#form-error").textContent = "";
  try {
    await action(form);
  } catch (error) {
    const hint = messageOf(error).startsWith("DIFFERENT") ? " To start another run, change the trigger id." : "";
    find("#form-error").textContent = messageOf(error) + hint;
    button.scrollIntoView({ block: "nearest" });
  } finally {
    find("#upload").hidden = true;
    button.ariaBusy = null;
  }
}

/** @param {ProgressEvent} progress */
function showProgress({ loaded, total }) {
  find("#upload").hidden = false;
  Object.assign(find("#upload progress"), { max: total, value: loaded });
  find("#upload span").textContent =
    loaded < total ? `Uploaded ${formatBytes(loaded)} of ${formatBytes(total)}` : "Copying to the nodes";
}

/**
 * @param {HTMLFormElement} form
 * @param {string} name
 */
function control(form, name) {
  return /** @type {HTMLInputElement} */ (form.elements.namedItem(name));
}

/**
 * Builds the JSON of a run request, without its JAR.
 * @param {HTMLFormElement} form
 */
function runRequest(form) {
  const original = JSON.parse(form.dataset.original ?? "{}");
  const text = (/** @type {string} */ name) => control(form, name).value.trim() || undefined;
  /** @type {(name: string, unchanged: unknown, parse: (text: string) => unknown) => unknown} */
  const edited = (name, unchanged, parse) => {
    const { value, defaultValue } = control(form, name);
    return value === defaultValue ? (unchanged ?? undefined) : parse(value);
  };
  return {
    // "Run again" keeps the options that the form has no field for. Each field below replaces its option, even if it is empty.
    ...original.options,
    triggerId: text("triggerId") ?? "",
    programArgsList: edited("arguments", original.programArgsList, splitArguments),
    packages: text("packages")?.split(/[\s,]+/).filter(Boolean),
    files: text("files")?.split(/[\s,]+/).filter(Boolean),
    labels: edited("labels", original.labels, (lines) => parsePairs("Labels", lines)),
    mode: text("mode"),
    flinkVersion: text("flinkVersion"),
    standby: text("standby"),
    memory: text("memory"),
    cpus: text("cpus"),
    timeLimit: text("timeLimit"),
    priority: text("priority"),
    require: parsePairs("Required of the node", control(form, "require").value),
    secretEnv: parsePairs("Secret variables", control(form, "secretEnv").value),
    secretFiles: parsePairs("Secret files", control(form, "secretFiles").value),
    entryClass: text("entryClass"),
    parallelism: text("parallelism") && Number(text("parallelism")),
    savepointPath: text("savepointPath"),
    restoreMode: original.restoreMode ?? undefined,
    allowNonRestoredState: original.allowNonRestoredState ?? undefined,
    flinkConfiguration: edited("configuration", original.flinkConfiguration, (lines) => parsePairs("Configuration", lines)),
  };
}

/**
 * Returns the JAR or script of the run that the form repeats. It has no id, so the request attaches it again.
 * @param {HTMLFormElement} form
 */
async function earlierJar(form) {
  /** @type {{name: string, url?: string, text?: string}} */
  const { name, url, text = "" } = JSON.parse(form.dataset.original ?? "{}").jar;
  if (!url) return new File([text], name);
  const content = await fetch(url).then((response) => (response.ok ? response.blob() : null)).catch(() => null);
  if (!content) throw new Error(`Failed to download ${name}. Reload the page to see whether it is still stored.`);
  return new File([content], name);
}

/** @param {HTMLFormElement} form */
async function submitRun(form) {
  const request = runRequest(form);
  const choice = control(form, "jarId")?.value || undefined;
  let jarId = choice === EARLIER_JAR ? undefined : choice;
  const file = choice ? undefined : control(form, "jarfile").files?.[0];
  const body = new FormData();
  if (choice === EARLIER_JAR) body.append("jarfile", await earlierJar(form));
  if (file && file.size > Number(form.dataset.maxBytes)) {
    throw new Error(`The JAR is larger than ${formatBytes(Number(form.dataset.maxBytes))} (web.upload.max-bytes).`);
  }
  const submission = { title: `Submit: run ${request.triggerId}`, method: "POST", name: SUBMISSION, id: request.triggerId };
  // A script is stored only with its run.
  if (file && control(form, "keep").checked && !/\.(sql|py)$/i.test(file.name)) jarId = await uploadJar(file, submission);
  else if (file) body.append("jarfile", file);
  body.append("request", JSON.stringify({ ...request, jarId }));
  const onUpload = jarId ? undefined : showProgress;
  const { json } = await change({ ...submission, url: `${root}/run-async`, body, onUpload }).catch(async (error) => {
    // The run that has this trigger id may have the same upload.
    if (file && error instanceof Rejected && error.code !== "DIFFERENT") await discardJar(file);
    throw error;
  });
  navigate(runUrl(request.triggerId), ["The run is submitted.", ...(json.warnings ?? [])].join(" "));
}

/**
 * @param {File} file
 * @param {Omit<import("./changes.js").Change, "url">} submission
 */
async function uploadJar(file, submission) {
  if (!uploadedJars.has(file)) {
    const body = new FormData();
    body.append("jarfile", file);
    const { json } = await change({ ...submission, url: `${root}/jars/upload`, body, onUpload: showProgress });
    uploadedJars.set(file, json.filename);
  }
  return uploadedJars.get(file);
}

/**
 * Deletes the upload of a run that was rejected. If that fails, the next try uploads the JAR again, and gets the same id if it
 * is still there.
 * @param {File} file
 */
async function discardJar(file) {
  const id = uploadedJars.get(file)?.split("/").pop();
  uploadedJars.delete(file);
  if (id) await change({ title: `Delete: ${file.name}`, method: "DELETE", url: `${root}/jars/${encodeURIComponent(id)}` }).catch(() => {});
}

/** @param {HTMLFormElement} form */
async function createPackage(form) {
  const files = ["files", "folder"].flatMap((name) => [...(control(form, name).files ?? [])]);
  if (files.length === 0) throw new Error("Choose the package's files, or a folder.");
  const body = new FormData();
  for (const file of files) {
    const path = file.webkitRelativePath.replace(/^[^/]*\//, "") || file.name;
    // A browser would send these as percent escapes, which would rename the file.
    if (/["\r\n]/.test(path)) throw new Error(`A browser cannot upload the file name ${path}. Use metactl icp create.`);
    body.append("file", file, path);
  }
  const id = ["name", "version"].map((name) => encodeURIComponent(control(form, name).value.trim())).join("/");
  if (/(^|\/)\.{0,2}(\/|$)/.test(id)) throw new Error("The name and the version need a letter or a digit.");
  const url = `${root}/icp/${id}?nodes=${control(form, "nodes").value}`;
  await change({ title: `Create: package ${decodeURIComponent(id).replace("/", ":")}`, method: "PUT", url, body, onUpload: showProgress });
  navigate(`${root}/ui/packages/${id}`, "The package is ready.");
}

/**
 * Returns a field's value as one segment of a path. A browser would resolve one that has only dots.
 * @param {HTMLFormElement} form
 * @param {string} name
 */
function segment(form, name) {
  const text = control(form, name).value.trim();
  if (/^\.*$/.test(text)) throw new Error(`The ${name} needs a letter or a digit.`);
  return encodeURIComponent(text);
}

/** @param {HTMLFormElement} form */
async function putSecret(form) {
  const allow = control(form, "allow").value.trim();
  const query = allow && `?allow=${encodeURIComponent(allow)}`;
  const url = `${root}/secrets/${segment(form, "name")}${query}`;
  await change({ title: `Store secret: ${control(form, "name").value}`, method: "PUT", url, body: control(form, "value").value });
  form.reset();
  navigate(`${root}/ui/secrets`, "The secret is stored.");
}

/** @param {HTMLFormElement} form */
async function setQuota(form) {
  const text = (/** @type {string} */ name) => control(form, name).value.trim() || undefined;
  const caps = { memory: text("memory"), cpus: text("cpus"), waiting: text("waiting") && Number(text("waiting")) };
  const url = `${root}/quotas/${segment(form, "user")}`;
  await change({ title: `Set quota: ${text("user")}`, method: "PUT", url, body: JSON.stringify(caps) });
  navigate(`${root}/ui/quotas`, "The quota is set.");
}

/**
 * Returns the trimmed values of some fields as a query.
 * @param {HTMLFormElement} form
 * @param {string[]} names
 */
function queryOf(form, names) {
  return new URLSearchParams(names.map((name) => [name, control(form, name).value.trim()]));
}

/** @param {HTMLFormElement} form */
async function showDueTimes(form) {
  if (!control(form, "cron").value) return;
  const query = () => String(queryOf(form, ["cron", "time-zone"]));
  const asked = query();
  const text = await read("GET", `${root}/schedule-preview?count=3&${asked}`).then(({ times }) => `Due at ${times.join(", ")}`, messageOf);
  if (asked === query()) find("#due-times").textContent = text;
}

/** @param {HTMLFormElement} form */
async function createSchedule(form) {
  const route = `/schedules/${segment(form, "name")}`;
  const text = (/** @type {string} */ name) => control(form, name).value.trim() || undefined;
  const run = {
    jarId: control(form, "jar").value || undefined,
    packages: text("packages")?.split(/[\s,]+/).filter(Boolean),
    entryClass: text("entryClass"),
    programArgsList: splitArguments(control(form, "arguments").value),
  };
  const body = JSON.stringify({ ...Object.fromEntries(queryOf(form, ["cron", "time-zone", "overlap"])), run });
  // The form lacks most fields of a run, so it must not replace a schedule. Only a new one has no earlier overlap rule.
  /** @type {{differences: {field: string, old: string | null}[]}} */
  const { differences } = await read("PUT", `${root}${route}?dry-run=true`, body);
  const isNew = differences.some(({ field, old }) => field === "overlap" && old === null);
  // An equal schedule may be that of an earlier press whose response was lost.
  if (!isNew && differences.length > 0) {
    throw new Error("A schedule has this name. Change it with metactl schedule apply.");
  }
  await change({ title: `Create: schedule ${text("name")}`, method: "PUT", url: `${root}${route}`, body });
  form.reset();
  navigate(`${root}/ui${route}`, isNew ? "The schedule is created." : "The schedule exists with these settings.");
}

/** @param {HTMLFormElement} form */
async function backfill(form) {
  const route = `/schedules/${form.dataset.schedule}`;
  const url = `${root}${route}/backfill?${queryOf(form, ["from", "to"])}`;
  const outcome = await change({ title: `Start backfill: ${form.dataset.schedule}`, method: "POST", url });
  let done = "Every due time of that range has succeeded already.";
  if (outcome.json.backfill) done = `The backfill has started. Due times: ${outcome.json.backfill.runs}.`;
  if (outcome.json["is-superseded"]) done = "The backfill has ended, and another has started since.";
  form.reset();
  navigate(`${root}/ui${route}`, noticeOf(done, outcome));
}
