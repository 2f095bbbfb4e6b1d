// Sends the forms that submit a run, create a package, put a secret, set a quota, and create or backfill a schedule.

import { parsePairs, splitArguments } from "./arguments.js";
import { closest, find, formatBytes, messageOf, navigate } from "./dom.js";
import { Rejected, call, root } from "./http.js";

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
  // A script is stored only with its run.
  if (file && control(form, "keep").checked && !/\.(sql|py)$/i.test(file.name)) jarId = await uploadJar(file);
  else if (file) body.append("jarfile", file);
  body.append("request", JSON.stringify({ ...request, jarId }));
  const submitted = call("POST", `${root}/run-async`, body, jarId ? undefined : showProgress).catch(async (error) => {
    if (file && error instanceof Rejected) await discardJar(file);
    throw error;
  });
  /** @type {{warnings?: string[]}} */
  const { warnings = [] } = await submitted;
  navigate(`${root}/ui/runs/${encodeURIComponent(request.triggerId)}`, ["The run is submitted.", ...warnings].join(" "));
}

/** @param {File} file */
async function uploadJar(file) {
  if (!uploadedJars.has(file)) {
    const body = new FormData();
    body.append("jarfile", file);
    uploadedJars.set(file, (await call("POST", `${root}/jars/upload`, body, showProgress)).filename);
  }
  return uploadedJars.get(file);
}

/**
 * Deletes the upload of a run that was rejected. If that fails, the JAR stays in the list and is used for the next try.
 * @param {File} file
 */
async function discardJar(file) {
  const id = uploadedJars.get(file)?.split("/").pop();
  if (id) await call("DELETE", `${root}/jars/${encodeURIComponent(id)}`).then(() => uploadedJars.delete(file), () => {});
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
  await call("PUT", `${root}/icp/${id}?nodes=${control(form, "nodes").value}`, body, showProgress);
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
  await call("PUT", `${root}/secrets/${segment(form, "name")}${query}`, control(form, "value").value);
  form.reset();
  navigate(`${root}/ui/secrets`, "The secret is stored.");
}

/** @param {HTMLFormElement} form */
async function setQuota(form) {
  const text = (/** @type {string} */ name) => control(form, name).value.trim() || undefined;
  const caps = { memory: text("memory"), cpus: text("cpus"), waiting: text("waiting") && Number(text("waiting")) };
  await call("PUT", `${root}/quotas/${segment(form, "user")}`, JSON.stringify(caps));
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
  const text = await call("GET", `${root}/schedule-preview?count=3&${asked}`).then(({ times }) => `Due at ${times.join(", ")}`, messageOf);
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
  const { differences } = await call("PUT", `${root}${route}?dry-run`, body);
  if (!differences.some(({ field, old }) => field === "overlap" && old === null)) {
    throw new Error("A schedule has this name. Change it with metactl schedule apply.");
  }
  await call("PUT", `${root}${route}`, body);
  form.reset();
  navigate(`${root}/ui${route}`, "The schedule is created.");
}

/** @param {HTMLFormElement} form */
async function backfill(form) {
  const route = `/schedules/${form.dataset.schedule}`;
  const changed = await call("POST", `${root}${route}/backfill?${queryOf(form, ["from", "to"])}`);
  form.reset();
  navigate(`${root}/ui${route}`, changed.backfill
    ? `The backfill has started. Due times: ${changed.backfill.runs}.`
    : "Every due time of that range has succeeded already.");
}
