// Uses the console of a secured cluster as its users would. The tests share the cluster, and run in order.

import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { after, before, test } from "node:test";

import { audit, launch, logIn, openPage } from "./browser.js";
import { buildJar, startCluster, startProxy } from "./cluster.js";
import { LAG, RATE, startFlink } from "./flink.js";

const MARKUP = "<img src=x onerror=alert(1)>";
/** A trigger id cannot contain spaces. */
const TRIGGER = `"'><img/src=x/onerror=alert(1)>#?%`;

/** The jobs of the stand-in for Flink. The wide one joins 30 sources, one after the other. */
const GRAPHS = {
  orders: [
    { name: "Source: orders", inputs: [], busy: 0.1, backpressured: 0.9 },
    { name: `Enrich ${MARKUP}\u202e`, inputs: [0], busy: 1 },
    { name: "Sink: revenue", inputs: [1], busy: 0.2 },
  ],
  single: [{ name: "Source: ticks -> Sink: print", inputs: [], busy: 0.1 }],
  wide: Array.from({ length: 60 }, (_, index) => {
    if (index < 30) return { name: `Source: table_${index}`, inputs: [], busy: 0.1 };
    return { name: `Join${"[where=(a=b)]".repeat(index % 3 === 0 ? 20 : 1)}`, inputs: index === 30 ? [0] : [index - 30, index - 1], busy: 0.3 };
  }),
};

let cluster, flink, browser, jar, page, problems;
let hasFailed = false;
const tokens = {};

before(async () => {
  flink = await startFlink(GRAPHS);
  cluster = await startCluster([`engine.flink.rest=${flink.address}`, "engine.flink.sample-interval=1s"]);
  [browser, jar] = await Promise.all([launch(), buildJar(cluster.directory)]);
  for (const [name, role] of [["root", "admin"], ["alice", "submitter"], ["guest", "viewer"]]) {
    tokens[name] = await cluster.token(name, role);
  }
  ({ page, problems } = await openPage(browser, cluster.url));
});

after(async () => {
  await browser?.close();
  flink?.stop();
  await cluster?.stop();
});

/** Defines a test that must leave no console error. It is skipped if an earlier one, which it builds on, has failed. */
function step(name, body) {
  test(name, async (t) => {
    if (hasFailed) return t.skip();
    hasFailed = true;
    await body(t);
    assert.deepEqual(problems.splice(0), []);
    hasFailed = false;
  });
}

const open = (route) => page.goto(`${cluster.url}/ui/${route}`);
const button = (name) => page.locator("button:visible", { hasText: name });
const link = (name) => page.getByRole("link", { name, exact: true }).first();
const see = (selector, text) => page.locator(selector, { hasText: text }).first().waitFor();
const field = (name) => page.locator(`[name=${name}]`);
const countJobs = async () => (await cluster.metactl("get", "--prefix", "--keys-only", "/job/")).split(/\s+/).filter(Boolean).length;

async function confirm(name) {
  await page.locator("main").getByRole("button", { name: new RegExp(`^${name}:`) }).click();
  await page.getByRole("dialog").getByRole("button", { name }).click();
}

async function submit(fields) {
  await open("submit");
  await field("jarId").selectOption({ index: 1 });
  await page.getByText("More options").click();
  for (const [name, value] of Object.entries(fields)) await field(name).fill(value);
  await button("Submit").click();
  await see("h1", fields.triggerId);
}

step("a browser is sent to the login, and a token logs it in", async () => {
  await page.goto(cluster.url);
  await page.getByLabel("Token").fill(`mst_${"0".repeat(64)}`);
  await button("Log in").click();
  await see("[role=alert]", "invalid or was revoked");
  assert.match(problems.splice(0).join(), /^Failed to load resource.* 403 \S* ?\S+$/);
  await audit(page, "login");

  await logIn(page, cluster.url, ` ${tokens.root} `);
  const [cookie] = await page.context().cookies();
  assert.deepEqual([cookie.httpOnly, cookie.secure, cookie.sameSite], [true, true, "Lax"]);
  await button("Log out").click();
  await page.getByLabel("Token").waitFor();
  await page.context().addCookies([cookie]);
  await open("runs");
  await see("h1", "Log in");
  await logIn(page, cluster.url, tokens.root);
  await see("#callout", "healthy");
  assert.equal(await page.locator("#replicas .badge", { hasText: "follower" }).count(), 2);
  await open("runs");
  await see(".empty", "metactl run submit");
});

step("a package is created and checked", async () => {
  await open("packages");
  await link("Create a package").click();
  await field("name").fill("lib");
  await field("version").fill("1.0.0");
  await field("files").setInputFiles({ name: `${MARKUP}.txt`, mimeType: "text/plain", buffer: Buffer.from(MARKUP) });
  await audit(page, "create-package");
  await button("Create").click();
  await see(".title", "ready");
  await see("#files", MARKUP);
  await button("Check").click();
  await see("dialog", "Nodes checked: 2");
  await page.keyboard.press("Escape");
});

step("a form that is sent twice makes one job, whose output is followed", async () => {
  await open("submit");
  await field("jarfile").setInputFiles({ name: `${MARKUP}.jar`, mimeType: "application/java-archive", buffer: jar });
  await field("arguments").fill(`tick "${MARKUP}`);
  await field("labels").fill(`${MARKUP.replaceAll("=", ":")}=${MARKUP}`);
  await field("triggerId").fill(TRIGGER);
  await button("Submit").click();
  await see("#form-error", "not closed");
  await audit(page, "submit");
  await field("arguments").fill("--title Bob's --owner Ann's");
  assert.deepEqual(await page.locator("#argument-list li").allTextContents(), ["--title", "Bobs --owner Anns"]);
  await field("arguments").fill(`tick "${MARKUP}"`);
  await field("packages").fill("missing:1");
  await button("Submit").click();
  await see("#form-error", "missing");
  assert.match(problems.splice(0).join(), /status of 404/);
  assert.equal(await cluster.metactl("get", "--prefix", "/jar/"), "", "a rejected run leaves no upload");
  await field("packages").fill("lib");

  // The dispatcher accepts the run, and the responses to all attempts of the first press are lost.
  const loseResponse = async (route) => {
    await route.fetch({ headers: { ...route.request().headers(), authorization: `Bearer ${tokens.root}` } });
    await route.abort();
  };
  await page.route("**/run-async", loseResponse, { times: 3 });
  await button("Submit").dblclick();
  await see("#form-error", "outcome is unknown");
  assert.match(problems.splice(0).join(), /ERR_FAILED/);
  assert.equal(await countJobs(), 1);
  await button("Submit").dblclick();
  await see("h1", TRIGGER);
  assert.equal(await countJobs(), 1);

  await see("#output-text", `attempt 1 got [tick|${MARKUP}]`);
  const ticks = (await page.locator("#output-text").textContent()).split("tick ").length;
  await see("#output-text", `tick ${ticks + 3}`);
  await see("#request", MARKUP);
});

step("the job moves when its node is killed", async () => {
  const node = await page.locator("#attempt-1 td.wide a").textContent();
  await button("Cancel job").focus();
  await cluster.kill(node);
  await see("#attempt-1", "lost");
  await see("#output-text", "attempt 2 got");
  assert.notEqual(await page.locator("#attempt-2 td.wide a").textContent(), node);
  assert.equal(await page.evaluate(() => document.activeElement.textContent), "Cancel job", "a refresh keeps the focus");
  await audit(page, "run");

  await open("nodes");
  await see("#left", node);
  await audit(page, "nodes");
  await cluster.start(node);
  await see("#live", node);
});

step("a viewer sees the run, but no button and no argument", async () => {
  const viewer = await openPage(browser, cluster.url);
  await logIn(viewer.page, `${cluster.url}/ui/runs/${encodeURIComponent(TRIGGER)}`, tokens.guest);
  assert.equal(await viewer.page.locator("h1").textContent(), TRIGGER);
  assert.doesNotMatch(await viewer.page.locator("#request").textContent(), /tick/);
  for (const route of [`runs/${encodeURIComponent(TRIGGER)}`, "", "runs", "packages", "packages/lib/1.0.0", "jars", "nodes", "quotas", "secrets", "deployments", "schedules"]) {
    await viewer.page.goto(`${cluster.url}/ui/${route}`);
    const offered = viewer.page.locator("[data-method], [href*='/submit'], [href*='/create-'], [href*='/store']");
    assert.equal(await offered.count(), 0, route);
  }
  await viewer.page.getByRole("button", { name: "Log out" }).click();
  await viewer.page.getByLabel("Token").waitFor();
  assert.deepEqual([await viewer.page.context().cookies(), viewer.problems], [[], []]);
  await viewer.page.close();
});

step("a failure and a wait are explained", async () => {
  await submit({ triggerId: "broken", arguments: `fail '${MARKUP}'`, configuration: `note=${MARKUP}` });
  await see("#callout", `IllegalStateException: ${MARKUP}`);
  await link("stderr").click();
  await see("#output-text", MARKUP);
  await audit(page, "run-failed");

  await submit({ triggerId: "too-wide", arguments: "tick", parallelism: "99" });
  await see("#callout", "slots");
  await open("");
  await see("#waits", "too-wide");
  await see("#failures", MARKUP);
  await see(".legend", "1 failed");
  await audit(page, "overview");
});

step("filters and the search are in the URL", async () => {
  await open("runs");
  assert.deepEqual(await page.locator("td.name > a").allTextContents(), ["too-wide", "broken", TRIGGER]);
  await audit(page, "runs");
  await field("state").selectOption("FAILED");
  await button("Filter").click();
  await page.waitForURL("**/ui/runs?state=FAILED");
  assert.deepEqual(await page.locator("td.name > a").allTextContents(), ["broken"]);
  await open(`runs?q=${encodeURIComponent(TRIGGER.slice(0, 9))}`);
  assert.equal(await field("q").inputValue(), TRIGGER.slice(0, 9));
  await page.locator(".labels a").click();
  await page.waitForURL("**/ui/runs?label=*");
  assert.deepEqual(await page.locator("td.name > a").allTextContents(), [TRIGGER]);
});

step("the job is cancelled, run again, and deleted", async () => {
  await link(TRIGGER).click();
  await confirm("Cancel job");
  await see(".title", "canceled");
  const cancelled = page.url();
  await cluster.metactl("icp", "create", "lib:2.0.0", `${cluster.directory}/chatty.jar`);
  await link("Run again").click();
  await audit(page, "run-again");
  await field("triggerId").fill("again");
  await button("Submit").click();
  await see("#output-text", `attempt 1 got [tick|${MARKUP}]`);
  await see("#request", "lib:1.0.0");
  await cluster.metactl("icp", "remove", "--wait", "lib:2.0.0");

  await page.goto(cancelled);
  await confirm("Delete run");
  await see("#notice", "deleted");
  assert.deepEqual(await page.locator("td.name > a").allTextContents(), ["again", "too-wide", "broken"]);
});

step("a forced removal names the job that it kills", async () => {
  await open("packages");
  await audit(page, "packages");
  await link("lib:1.0.0").click();
  await see("#holders", "again");
  await audit(page, "package");
  await button("Force remove").click();
  await see("dialog li", "again");
  await audit(page, "dialog");
  await button("Go back").click();
  await see(".title", "ready");
  await confirm("Force remove");
  await see(".empty", "no packages yet");
  await open("runs/again");
  await see(".title", /failed|canceled/);
});

step("64 MiB of output stay out of the page", async () => {
  await submit({ triggerId: "flood", arguments: "flood" });
  await page.evaluate(() => {
    const text = () => document.getElementById("output-text")?.textContent ?? "";
    window.longest = 0;
    new MutationObserver(() => (window.longest = Math.max(window.longest, text().length))).observe(document.body, { childList: true, subtree: true });
  });
  await see("#output-text", "end of the flood");
  await see("#output-status", "of 64.0 MiB");
  await button("Start").click();
  await see("#output-text", "attempt 1 got [flood]");
  await button("Later").click();
  await see("#output-status", "from byte 65,536");
  await button("Follow").click();
  await see("#output-text", "end of the flood");
  assert.equal(await page.evaluate(() => window.longest), 64 * 1024);
});

step("a quota and a secret apply to a run with resources", async () => {
  await open("quotas");
  await field("cpus").fill("1.5");
  await button("Set quota").click();
  await see("#quotas", "0 of 1.5");
  await audit(page, "quotas");

  await open("submit");
  await field("jarId").selectOption({ index: 1 });
  await page.getByText("More options").click();
  await page.getByText("Resources and secrets").click();
  const fields = { triggerId: "shared", arguments: "tick", memory: "256MiB", cpus: "0.5", priority: "70", secretEnv: "DB=db" };
  for (const [name, value] of Object.entries(fields)) await field(name).fill(value);
  await button("Submit").click();
  await see("#callout", "secret db does not exist");
  await see("#request", "256MiB");

  await open("secrets");
  await field("name").fill("db");
  await field("value").fill(MARKUP);
  await button("Store secret").click();
  await see("#secret-db", "root");
  await audit(page, "secrets");
  await open("runs/shared");
  await see("#output-text", "attempt 1 got [tick]");
  await open("nodes");
  await see("#live", "0.5 of");
  await open("quotas");
  await see("#quotas", "0.5 of 1.5");
  await confirm("Delete");
  await see(".empty", "No quota");
  await cluster.metactl("run", "cancel", "shared");
});

step("a deployment is restarted, rolled back, suspended and deleted", async () => {
  const file = `${cluster.directory}/service.yaml`;
  await writeFile(file, JSON.stringify({ name: "service", "healthy-after": "1s", run: { jar: "chatty.jar", args: ["tick", MARKUP] } }));
  await cluster.metactl("deployment", "apply", "-f", file, "--wait");
  await open("deployments");
  await audit(page, "deployments");
  await link("service").click();
  await see("#settings", MARKUP);
  await see("#callout", "The deployment is healthy");
  assert.equal(await page.locator("#metrics").count(), 0);
  assert.match(await cluster.metactl("deployment", "top", "service"), /^deployment service is healthy\nno sample: only Flink jobs/);
  await confirm("Restart");
  await see("#generation-2", "healthy");
  await see("#events", "generation 2 was created by restart");
  await audit(page, "deployment");
  await confirm("Roll back");
  await see("#generation-3", "rollback to 1");
  await confirm("Suspend");
  await see(".title", "suspended");
  await confirm("Delete");
  await see(".empty", "There is no deployment");
});

step("a Flink deployment shows its rates, its graph and its bottleneck", async () => {
  for (const name of Object.keys(GRAPHS)) {
    const [file, run] = [`${cluster.directory}/${name}.yaml`, { engine: "flink", jar: "chatty.jar", args: [name] }];
    const settings = { "upgrade-mode": "stateless", "healthy-after": "1s", "stall-timeout": "2s" };
    await writeFile(file, JSON.stringify({ name, ...settings, run }));
    await cluster.metactl("deployment", "apply", "-f", file);
  }
  await open("deployments/orders");
  await see("#callout", "The deployment is healthy");
  await see("#plot-records .legend", "in 1.2k/s");
  await see("#plot-lag .legend", "41k");
  await see("#plot-load .legend", "backpressured 90%");
  await see("#plot-restarts .legend", "2");
  await see("#operators header", `Bottleneck: Enrich ${MARKUP}\\xe2\\x80\\xae`);
  assert.deepEqual(await page.locator("#operators tr", { hasText: "bottleneck" }).evaluateAll((rows) => rows.map(({ id }) => id)), ["operator-1"]);
  assert.match(await page.locator("#operator-2 .graph").textContent(), /^Reads from Enrich <img/);
  assert.match(await link("Open in Flink").getAttribute("href"), /#\/job\/running\/[0-9a-f]{32}\//);

  await link("10 minutes").click();
  await see("#plot-lag", "5 min ago");
  const line = page.locator("#plot-lag .chart .line");
  const drawn = await line.getAttribute("d");
  await page.locator(`#plot-lag .chart .line:not([d="${drawn}"])`).waitFor({ state: "attached" });
  await link("main()").click();
  await see("#output-card", "Output of attempt");

  for (const name of ["single", "wide"]) {
    await open(`deployments/${name}`);
    await see("#plot-load .legend", "%");
    await see("#operators header", "No bottleneck");
    assert.equal(await page.locator("#operators tbody tr").count(), GRAPHS[name].length);
  }
  await audit(page, "deployment-wide");

  const top = await cluster.metactl("deployment", "top", "orders");
  assert.match(top, /^deployment orders is healthy\nbottleneck: Enrich <img/);
  assert.match(top, new RegExp(`\n1 +${RATE} +${RATE} +${LAG} +30s +10% +90% +Source: orders\n.* 100% +0% +Enrich .*<- bottleneck\n`));
  const { sample } = JSON.parse(await cluster.metactl("-o", "json", "deployment", "top", "orders"));
  assert.deepEqual(sample.operators.map((operator) => operator["is-bottleneck"]), [false, true, false]);
});

step("a stalled Flink deployment is reported on every page until it recovers", async () => {
  const cause = `java.io.IOException: ${MARKUP}`;
  await open("");
  flink.stall("orders", cause);
  await see("#unhealthy", `checkpoints are stalled: ${cause}`);
  await link("1 of 3 deployments").click();
  await see("#deployment-orders", cause);
  await audit(page, "deployments-unhealthy");
  await link("orders").click();
  await see("#callout", /unhealthy.*checkpoints are stalled since .* UTC.*IOException: <img/);
  await see("#events", MARKUP);
  await audit(page, "deployment-unhealthy");
  assert.match(await cluster.metactl("deployment", "top", "orders"), /is unhealthy\nproblem: checkpoints are stalled \(for \w+\): java/);
  assert.match(await cluster.metactl("deployment", "top"), new RegExp(`\norders +unhealthy +${RATE} .* stalled-checkpoints\n`));

  flink.stall("orders");
  await see("#callout", "The deployment is healthy");
  await confirm("Suspend");
  await see("#metrics", "There is no recent sample: the deployment is suspended");
  assert.equal(await page.locator("#operators").count(), 0);
  assert.equal(await page.locator("#metrics .chart").count(), 7);
  await Promise.all(Object.keys(GRAPHS).map((name) => cluster.metactl("deployment", "delete", name, "--force")));
});

step("a schedule is created, triggered, backfilled, paused and deleted", async () => {
  await cluster.metactl("jar", "upload", `${cluster.directory}/chatty.jar`);
  await open("schedules");
  await page.fill("[name=name]", "yearly");
  await page.fill("[name=cron]", "30 2 1 1 *");
  await page.fill("[name=time-zone]", "Europe/Berlin");
  await page.selectOption("[name=overlap]", "allow");
  await page.fill("[name=arguments]", "${date}");
  await see("#due-times", "-01-01T01:30:00Z");
  await audit(page, "schedules");
  await page.click("#create-schedule button.primary");
  await see("#settings", "${date}");
  await confirm("Trigger");
  await see("#history", "-m1");
  await page.fill("[name=from]", "2025-01-01");
  await page.fill("[name=to]", "2025-01-01");
  await page.click("#backfill button.primary");
  await see("#history", "yearly-20250101T013000Z");
  await audit(page, "schedule");
  await confirm("Pause");
  await see(".title", "paused");
  await see("#settings", "none while it is paused");
  await confirm("Delete");
  await see(".empty", "There is no schedule");
});

step("a scheduled run is repeated with its code and its due time, whatever becomes of its schedule", async () => {
  const [file, jarFile] = [`${cluster.directory}/nightly.yaml`, `${cluster.directory}/nightly.jar`];
  // The comment of the archive makes it differ from the uploaded JAR.
  await writeFile(jarFile, Buffer.concat([jar.subarray(0, -2), Buffer.from([1, 0, 33])]));
  const apply = async (word) => {
    await writeFile(file, `name: nightly\ncron: "@yearly"\nrun: {jar: nightly.jar, args: [fail, "${word} \${date}"]}\n`);
    await cluster.metactl("schedule", "apply", "-f", file);
  };
  const runAgain = async () => {
    await open("runs/nightly-20250101T000000Z-m1");
    await see(".title", "failed");
    await link("Run again").click();
  };
  await apply("first");
  await cluster.metactl("schedule", "trigger", "nightly", "--at", "2025-01-01");
  await open("schedules/nightly");
  await see("#failed", "2025-01-01");
  await runAgain();
  await audit(page, "run-again-due-time");
  await button("Repeat due time").click();
  await link("nightly-20250101T000000Z-m2").click();
  await see("#output-text", "got [fail|first 2025-01-01]");
  await see(".title", "failed");

  await apply("second");
  await runAgain();
  await see("#due-time", "has changed since this run, in run.args");
  await audit(page, "run-again-changed");
  await field("triggerId").fill("copy");
  await button("Submit").click();
  await see("h1", "copy");
  await see("#output-text", "got [fail|first 2025-01-01]");

  await cluster.metactl("schedule", "delete", "nightly");
  await runAgain();
  await see("#due-time", "was deleted");
  await audit(page, "run-again-deleted");
});

step("a node is drained once its job that cannot move has ended", async () => {
  await submit({ triggerId: "staying", arguments: "tick", configuration: "restart-strategy.type=none" });
  await see("#output-text", "tick 1");
  await page.locator("#attempts a[href*='/ui/nodes/']").click();
  await confirm("Drain");
  await see("#callout", "restart strategy none: 1");
  await see("#jobs", "stays");
  await audit(page, "node-draining");
  await cluster.metactl("run", "cancel", "staying");
  await see(".title", "drained");
  await audit(page, "node");
  await button("Cancel drain").click();
  await see(".title", "ready");
});

step("an admin reads keys, versions, leases and alarms", async () => {
  for (const value of ["first", MARKUP]) await cluster.metactl("put", `/flink-disposal/${MARKUP}`, value);
  await open("store?prefix=/flink-disposal/");
  await audit(page, "store");
  await link(`/flink-disposal/${MARKUP}`).click();
  await see("#version-1", "first");
  await see("#version-2", MARKUP);
  await audit(page, "store-key");
  await cluster.metactl("del", `/flink-disposal/${MARKUP}`);
  await open("store?prefix=/other/");
  await see("#keys", "may not read");
  await link("Leases").click();
  await see("#leases", "dispatcher-1");
  await link("Alarms").click();
  await see("#alarms", "No alarm");
  await open("jars");
  await see("#jars", `${MARKUP}.jar`);
  await audit(page, "jars");
});

step("it works below a proxy's prefix", async (t) => {
  const proxy = await startProxy(cluster, "/tools/metastore");
  const alice = await openPage(browser, `${proxy.url}/`);
  t.after(() => alice.page.close().then(proxy.stop));
  await logIn(alice.page, `${proxy.url}/`, tokens.alice);
  await alice.page.getByRole("link", { name: "Submit a run" }).click();
  await alice.page.getByLabel("JAR file").setInputFiles({ name: "once.jar", mimeType: "application/java-archive", buffer: jar });
  await alice.page.getByLabel("Keep the JAR").uncheck();
  await alice.page.locator("[name=arguments]").fill("fail proxied");
  await alice.page.getByRole("button", { name: "Submit" }).click();
  await alice.page.locator("#output-text", { hasText: "got [fail|proxied]" }).waitFor();
  assert.deepEqual(alice.problems, []);
});

step("choosing a team's JAR, package or secret proposes that team", async () => {
  for (const team of ["payments", "search"]) await cluster.metactl("team", "create", team, "--private");
  const file = `${cluster.directory}/chatty.jar`;
  await cluster.metactl("--team", "payments", "jar", "upload", file);
  await cluster.metactl("--team", "search", "icp", "create", "ranking:1.0.0", file);
  await open("submit");
  assert.equal(await field("team").inputValue(), "");
  await field("jarId").selectOption({ index: 1 });
  assert.equal(await field("team").inputValue(), "payments");
  await field("packages").fill("ranking");
  await field("packages").blur();
  assert.equal(await field("team").inputValue(), "search");

  await open("secrets");
  for (const team of ["payments", undefined]) {
    await field("name").fill("card");
    await field("value").fill("1234");
    if (team) await field("team").selectOption(team);
    assert.equal(await field("team").inputValue(), "payments");
    await Promise.all([page.waitForEvent("load"), button("Store secret").click()]);
  }
});

step("a lost replica, quorum or dispatcher is reported until it is back", async () => {
  const recovered = () => page.locator("body:not(:has(#stale)) #outage:empty").waitFor({ state: "attached" });
  await open("");
  await cluster.kill("replica-1");
  await see("#callout", "replica-1 is down");
  await cluster.kill("replica-2");
  await see("#stale", "The store has no quorum");
  await audit(page, "outage");
  await page.locator("#stale a").click();
  await see("h1", "Running jobs");
  await audit(page, "running-jobs");
  const guest = await openPage(browser, cluster.url);
  await logIn(guest.page, `${cluster.url}/ui/login`, tokens.guest);
  await guest.page.close();
  await open("");
  await Promise.all([cluster.start("replica-1"), cluster.start("replica-2")]);
  await recovered();
  await see("#callout", "healthy");
  assert.deepEqual(problems, []);

  await cluster.kill("dispatcher-1");
  await see("#outage", "The dispatcher is unreachable");
  await cluster.start("dispatcher-1");
  await recovered();
  // The browser itself logs each refused connection.
  assert.deepEqual(problems.splice(0).filter((problem) => !problem.includes("net::ERR_")), []);
});
