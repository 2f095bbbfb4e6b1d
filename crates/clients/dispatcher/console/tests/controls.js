// Lists the buttons and forms that change something, for once.test.js.
//
// A control has the `file` that renders it, its `label` or the id of its `form`, and what the page `says` after a success.
// `prepare(fixtures, name)` creates its object under a new name, and returns the `page`, a function that can `count` the
// effects, and optionally the element that the button is `within` and a function to `fill` the form.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

const PATIENCE_MS = 90000;
/** No node has this label, so the job costs no JVM. */
const NEVER_STARTS = { require: { gpu: "yes" } };
const ON_FLINK = { programArgsList: ["single"], flinkConfiguration: { engine: "flink" } };
/** A job for each fault of once.test.js. */
const FAULT_COUNT = 3;

/** Polls until `condition` returns something true, and returns that. */
export async function until(what, condition) {
  for (const deadline = Date.now() + PATIENCE_MS; Date.now() < deadline; await sleep(100)) {
    const result = await condition();
    if (result) return result;
  }
  assert.fail(`timed out waiting for ${what}`);
}

function formWith(field, name, content) {
  const form = new FormData();
  form.append(field, new Blob([content]), name);
  return form;
}

/** Returns the functions that create and read objects through the REST API at `url`. */
export async function createFixtures(cluster, url, jar) {
  /** Returns null if a read finds nothing. */
  async function api(line, content, headers) {
    const [method, path] = line.split(" ");
    const response = await fetch(url + path, { method, headers, body: content instanceof FormData ? content : JSON.stringify(content) });
    const text = await response.text();
    if (method === "GET" && [404, 410].includes(response.status)) return null;
    assert.ok(response.ok, `${line}: ${response.status} ${text}`);
    return JSON.parse(text);
  }
  const upload = async (name, headers) => (await api("POST /jars/upload", formWith("jarfile", name, jar), headers)).filename.split("/").pop();
  const jarId = await upload("chatty.jar");
  const request = (fields) => ({ jarId, programArgsList: ["tick"], ...fields });
  const runs = (label) => api(`GET /run-async?label=${label}`);
  const state = async (job) => (await api(`GET /jobs/${job}/status`)).status;
  return {
    cluster, jar, jarId, api, upload, runs, state,
    countJars: async (name) => (await api("GET /jars")).files.filter((file) => file.name === name).length,
    schedule: (name, run = NEVER_STARTS) => api(`PUT /schedules/${name}`, { cron: "@yearly", overlap: "allow", run: request(run) }),
    deployment: (name, run) => api(`PUT /deployments/${name}`, { "upgrade-mode": "stateless", "healthy-after": "1s", run: request(run) }),
    /** Returns the id of the run's job. */
    async run(name, fields) {
      await api("POST /run-async", request({ triggerId: name, labels: { name }, ...fields }));
      return (await runs(`name=${name}`))[0].jobid;
    },
  };
}

/** Makes a preparation that several presses share. */
function shared(prepare) {
  let result;
  return (fixtures) => (result ??= prepare(fixtures));
}

/** Returns a function that counts 1 once `condition` holds, for a request that asks for a state. */
const oneIf = (condition) => async () => Number(Boolean(await condition()));

function fillWith(fields) {
  return async (page) => {
    for (const [name, value] of Object.entries(fields)) await page.locator(`[name=${name}]`).fill(value);
  };
}

// Runs.

function submitForm(variant, chooseJar) {
  async function prepare(fixtures, name) {
    const fill = async (page) => {
      await chooseJar(page, fixtures, name);
      await fillWith({ labels: `name=${name}`, arguments: "tick" })(page);
      await page.locator("[name=require]").evaluate((field) => (field.value = "gpu=yes"));
    };
    const count = async () => (await fixtures.runs(`name=${name}`)).length * Math.max(await fixtures.countJars(`${name}.jar`), 1);
    return { page: "/ui/submit", fill, count };
  }
  return { form: "submit-run", variant, says: /run is submitted/, prepare };
}

const SUBMIT = [
  submitForm("", (page, { jarId }) => page.locator("[name=jarId]").selectOption(jarId)),
  submitForm(" with an upload", (page, { jar }, name) => {
    return page.locator("[name=jarfile]").setInputFiles({ name: `${name}.jar`, mimeType: "application/java-archive", buffer: jar });
  }),
];

async function savepointsOf({ api }, job) {
  const snapshots = () => api(`GET /jobs/${job}/snapshots`);
  await until("the job to run on Flink", async () => (await snapshots())["interval-ms"]);
  return async () => (await snapshots()).requests?.length ?? 0;
}

async function flinkRun(fixtures, name) {
  return { page: `/ui/runs/${name}`, count: await savepointsOf(fixtures, await fixtures.run(name, ON_FLINK)) };
}

const RUN = [
  { label: "Take savepoint", says: /savepoint is being taken/, prepare: flinkRun },
  { label: "Stop with savepoint", says: /savepoint is being taken/, prepare: flinkRun },
  {
    label: "Cancel job",
    says: /being cancelled/,
    async prepare({ run, state }, name) {
      const job = await run(name, NEVER_STARTS);
      return { page: `/ui/runs/${name}`, count: oneIf(async () => (await state(job)) === "CANCELED") };
    },
  },
  {
    label: "Delete run",
    says: /run is deleted/,
    async prepare({ api, run, runs, state }, name) {
      const job = await run(name, NEVER_STARTS);
      await api(`PATCH /jobs/${job}`);
      await until("the cancellation", async () => (await state(job)) === "CANCELED");
      return { page: `/ui/runs/${name}`, count: oneIf(async () => (await runs(`name=${name}`)).length === 0) };
    },
  },
];

// Packages, JARs, secrets, quotas and teams.

async function createPackage({ api }, name) {
  await api(`PUT /icp/${name}/1`, formWith("file", "a.txt", name));
  return { page: `/ui/packages/${name}/1`, status: async () => (await api(`GET /icp/${name}/1`))?.status };
}

async function packageTo(wanted, fixtures, name) {
  const { page, status } = await createPackage(fixtures, name);
  return { page, count: oneIf(async () => (await status()) === wanted) };
}

const PACKAGE = [
  ...["Check", "Repair"].map((label) => ({ label, says: /Every copy matches/, prepare: packageTo.bind(null, "READY") })),
  ...["Remove", "Force remove"].map((label) => ({ label, says: /removal .* has started/, prepare: packageTo.bind(null, undefined) })),
];

const CREATE_PACKAGE = {
  form: "create-package",
  says: /package is ready/,
  prepare: ({ api }, name) => ({
    page: "/ui/create-package",
    async fill(page) {
      await fillWith({ name, version: "1" })(page);
      await page.locator("[name=files]").setInputFiles({ name: "a.txt", mimeType: "text/plain", buffer: Buffer.from(name) });
    },
    count: async () => (await api(`GET /icp/${name}`)).packages.length,
  }),
};

const DELETE_JAR = {
  label: "Delete",
  says: /JAR is deleted/,
  async prepare({ upload, countJars }, name) {
    await upload(`${name}.jar`);
    return { page: "/ui/jars", within: `tr:has-text("${name}.jar")`, count: async () => 1 - (await countJars(`${name}.jar`)) };
  },
};

/** Returns the form that puts a secret or a quota, and the button that deletes it. */
function putAndDelete({ kind, form, key, fields, content }) {
  const count = async ({ api }, name) => (await api(`GET /${kind}s`))[`${kind}s`].filter((row) => row[key] === name).length;
  const page = `/ui/${kind}s`;
  const put = (fixtures, name) => ({ page, fill: fillWith({ [key]: name, ...fields }), count: () => count(fixtures, name) });
  async function remove(fixtures, name) {
    await fixtures.api(`PUT /${kind}s/${name}`, content);
    return { page, within: `#${kind}-${name}`, count: async () => 1 - (await count(fixtures, name)) };
  }
  return [{ form, says: /is (stored|set)/, prepare: put }, { label: "Delete", says: /is deleted/, prepare: remove }];
}

const REMOVE_MEMBER = {
  label: "Remove",
  says: /member is removed/,
  async prepare({ api }, name) {
    await api(`PUT /teams/${name}`);
    await api(`PUT /teams/${name}/members/bob?role=viewer`);
    const members = async () => (await api("GET /teams")).teams.find((team) => team.name === name).members;
    return { page: "/ui/teams", within: `#team-${name}`, count: oneIf(async () => !("bob" in (await members()))) };
  },
};

// Schedules.

const CREATE_SCHEDULE = {
  form: "create-schedule",
  says: /schedule (is created|exists with these settings)/,
  prepare: ({ api }, name) => ({
    page: "/ui/schedules",
    fill: fillWith({ name, cron: "@yearly" }),
    count: oneIf(() => api(`GET /schedules/${name}`)),
  }),
};

/** `setUp` runs after the schedule is created. `count` gets its details. */
function onSchedule(control, { run, setUp, count, fill }) {
  async function prepare(fixtures, name) {
    await fixtures.schedule(name, run);
    const details = () => fixtures.api(`GET /schedules/${name}`);
    await setUp?.((action) => fixtures.api(`POST /schedules/${name}/${action}`), details);
    return { page: `/ui/schedules/${name}`, fill, count: async () => Number(count(await details(), await fixtures.runs(`schedule=${name}`))) };
  }
  return { says: /request is stored/, ...control, prepare };
}

const ONE_FAILURE = {
  run: { programArgsList: ["fail", "on purpose"] },
  async setUp(post, details) {
    await post("backfill?from=2020-01-01&to=2020-01-01");
    await until("the failure", async () => {
      const schedule = await details();
      return schedule["failed-count"] === 1 && !schedule["is-backfilling"];
    });
  },
};

const SCHEDULE = [
  onSchedule({ label: "Trigger" }, { count: (_, runs) => runs.length }),
  onSchedule({ label: "Pause" }, { count: ({ status }) => status === "paused" }),
  onSchedule({ label: "Resume" }, { setUp: (post) => post("pause"), count: ({ status }) => status !== "paused" }),
  onSchedule({ label: "Repeat" }, { ...ONE_FAILURE, count: (_, runs) => runs.length - 1 }),
  onSchedule({ label: "Dismiss" }, { ...ONE_FAILURE, count: (details) => !details["failed-count"] }),
  onSchedule({ label: "Delete", says: /schedule is deleted/ }, { count: (details) => details === null }),
  onSchedule(
    { form: "backfill", says: /backfill has started/ },
    { fill: fillWith({ from: "2020-01-01", to: "2020-01-01" }), count: (_, runs) => runs.length },
  ),
];

/** The page that repeats a failed run of a schedule. With `changed`, the schedule has got this run since. */
function onScheduledRun(label, changed) {
  async function prepare({ api, runs, schedule }, name) {
    await schedule(name, ONE_FAILURE.run);
    await ONE_FAILURE.setUp((action) => api(`POST /schedules/${name}/${action}`), () => api(`GET /schedules/${name}`));
    if (changed) await schedule(name, changed);
    const [{ jobid }] = await runs(`schedule=${name}`);
    return { page: `/ui/submit?from=${jobid}`, count: async () => (await runs(`schedule=${name}`)).length - 1 };
  }
  return { label, says: /run is triggered/, prepare };
}

const SCHEDULED_RUN = [onScheduledRun("Repeat due time"), onScheduledRun("Run the changed schedule instead", NEVER_STARTS)];

// Deployments.

/** `setUp` runs after the deployment is created. `count` gets its details. */
function onDeployment(control, { run = NEVER_STARTS, setUp, count }) {
  async function prepare(fixtures, name) {
    await fixtures.deployment(name, run);
    const details = () => fixtures.api(`GET /deployments/${name}`);
    await setUp?.((action) => fixtures.api(`POST /deployments/${name}/${action}`), details);
    return { page: `/ui/deployments/${name}`, within: control.within, count: async () => Number(count(await details())) };
  }
  return { says: /request is stored/, ...control, prepare };
}

const countEvents = (text) => ({ events }) => events.filter((event) => event.text.startsWith(text)).length;

async function restartWhenHealthy(post, details) {
  await until("a healthy generation", async () => (await details()).generations[0].verdict === "healthy");
  await post("restart");
}

const DEPLOYMENT = [
  onDeployment({ label: "Restart" }, { count: ({ generation }) => generation - 1 }),
  onDeployment({ label: "Roll back", within: "#generation-1" }, { run: ON_FLINK, setUp: restartWhenHealthy, count: ({ generation }) => generation - 2 }),
  onDeployment({ label: "Suspend" }, { count: countEvents("suspending") }),
  onDeployment({ label: "Resume" }, { setUp: (post) => post("suspend"), count: countEvents("resuming") }),
  onDeployment({ label: "Delete", says: /deployment is deleted/ }, { count: (details) => details === null }),
  {
    label: "Take savepoint",
    says: /request is stored/,
    async prepare(fixtures, name) {
      await fixtures.deployment(name, ON_FLINK);
      const details = () => fixtures.api(`GET /deployments/${name}`);
      await until("the deployment to run", async () => (await details()).status === "RUNNING");
      return { page: `/ui/deployments/${name}`, count: await savepointsOf(fixtures, (await details()).job) };
    },
  },
];

// Nodes.

const findNode = async ({ api }, name) => (await api("GET /nodes")).nodes.find(({ node }) => node === name);

/** `from` is the route that puts the node into the state that offers the button. */
function onNode(control, { from, isDone }) {
  async function prepare(fixtures) {
    await fixtures.api("DELETE /nodes/jobmaster-2/drain");
    if (from) await fixtures.api(`PUT /nodes/jobmaster-2/${from}`);
    return { page: "/ui/nodes/jobmaster-2", count: oneIf(async () => isDone(await findNode(fixtures, "jobmaster-2"))) };
  }
  return { ...control, prepare };
}

const NODE = [
  onNode({ label: "Cordon", says: /takes no new jobs/ }, { isDone: (node) => node.cordoned }),
  onNode({ label: "Uncordon", says: /accepts jobs again/ }, { from: "cordon", isDone: (node) => !node.cordoned }),
  onNode({ label: "Drain", says: /is draining/ }, { isDone: (node) => node.draining }),
  onNode({ label: "Cancel drain", says: /accepts jobs again/ }, { from: "drain", isDone: (node) => !node.draining }),
];

/** Starts jobs that stay on their node when it is lost, and returns their ids. */
async function startKeptJobs({ api, run, state }, node, count) {
  const other = node === "jobmaster-1" ? "jobmaster-2" : "jobmaster-1";
  await api(`PUT /nodes/${other}/cordon`);
  const jobs = [];
  for (let index = 0; index < count; index++) jobs.push(await run(`${node}-${index}`, { flinkConfiguration: { "on-lost-store": "keep" } }));
  for (const job of jobs) await until("a job to start", async () => (await state(job)) === "RUNNING");
  await api(`DELETE /nodes/${other}/drain`);
  return jobs;
}

const lostNode = shared(async (fixtures) => {
  const toKill = await startKeptJobs(fixtures, "jobmaster-1", FAULT_COUNT);
  const [toMove, ...toCancel] = await startKeptJobs(fixtures, "jobmaster-2", FAULT_COUNT + 1);
  await fixtures.cluster.kill("jobmaster-2");
  await until("the node's lease to expire", async () => !(await findNode(fixtures, "jobmaster-2"))?.alive);
  return { toKill, toMove, toCancel };
});

const FORCE_CANCEL = {
  label: "Force cancel",
  says: /being cancelled/,
  async prepare(fixtures) {
    const job = (await lostNode(fixtures)).toCancel.pop();
    await fixtures.api(`PATCH /jobs/${job}`);
    return { page: `/ui/jobs/${job}`, count: oneIf(async () => (await fixtures.state(job)) === "CANCELED") };
  },
};

// The node stays dead, so the later presses must not move its job again.
const DECLARE_DEAD = {
  label: "Declare dead",
  says: /No job waits/,
  async prepare(fixtures) {
    const { toMove, toCancel } = await lostNode(fixtures);
    // The request is rejected while one of the node's other jobs may still run.
    await until("the other jobs to move", async () => {
      const owners = await fixtures.cluster.metactl("get", "--prefix", "/job-owner/");
      return owners.split("\n").filter((line) => line.includes('"node":"jobmaster-2"')).length <= 1 + toCancel.length;
    });
    return { page: "/ui/nodes", count: async () => (await fixtures.api(`GET /jobs/${toMove}/history`)).attempts.length - 1 };
  },
};

const lostQuorum = shared(async (fixtures) => {
  const { toKill } = await lostNode(fixtures);
  await Promise.all(["replica-1", "replica-2"].map(fixtures.cluster.kill));
  await until("the outage", async () => (await fixtures.api("GET /outage").catch(() => null))?.["stale-ms"]);
  return toKill;
});

const KILL = {
  label: "Kill",
  says: /no longer runs/,
  async prepare(fixtures) {
    const job = (await lostQuorum(fixtures)).pop();
    const count = oneIf(async () => !JSON.stringify(await fixtures.api("GET /outage")).includes(job));
    return { page: "/ui/outage", within: `tr:has([href$="${job}"])`, count };
  },
};

const inFile = (file, controls) => controls.map((control) => ({ file, ...control }));

/** The last three take a node and the quorum away. */
export const CONTROLS = [
  ...inFile("html/node_parts.rs", NODE),
  ...inFile("pages/submit.rs", SUBMIT),
  ...inFile("pages/run.rs", RUN),
  ...inFile("pages/create_package.rs", [CREATE_PACKAGE]),
  ...inFile("pages/package.rs", PACKAGE),
  ...inFile("pages/jars.rs", [DELETE_JAR]),
  ...inFile("pages/secrets.rs", putAndDelete({ kind: "secret", form: "put-secret", key: "name", fields: { value: "v" }, content: "v" })),
  ...inFile("pages/quotas.rs", putAndDelete({ kind: "quota", form: "set-quota", key: "user", fields: { cpus: "1" }, content: { waiting: 1 } })),
  ...inFile("pages/teams.rs", [REMOVE_MEMBER]),
  ...inFile("pages/schedules.rs", [CREATE_SCHEDULE]),
  ...inFile("pages/schedule.rs", SCHEDULE),
  ...inFile("html/repeat_parts.rs", SCHEDULED_RUN),
  ...inFile("pages/deployment/mod.rs", DEPLOYMENT),
  ...inFile("pages/run.rs", [FORCE_CANCEL]),
  ...inFile("html/node_parts.rs", [DECLARE_DEAD]),
  ...inFile("pages/outage.rs", [KILL]),
];
