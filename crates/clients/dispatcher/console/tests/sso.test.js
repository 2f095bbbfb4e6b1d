// Signs in through a real provider, in the console and with metactl, and shares a running job within a private team.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { sign } from "node:crypto";
import { readFile, readdir, writeFile } from "node:fs/promises";
import https from "node:https";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { audit, launch, openPage } from "./browser.js";
import { buildJar, startCluster } from "./cluster.js";
import { CLIENT_SECRET, signIn, startProvider } from "./provider.js";

const GROUPS = {
  ada: ["payments"],
  ben: [...Array.from({ length: 499 }, (_, number) => `mailing-list-${number}`), "payments"],
  cy: ["search"],
};

let cluster, provider, browser, job;

/** Runs metactl on the machine of `user`. The promise has the process as `child`. */
function metactl(user, args, { input = "", env = {} } = {}) {
  const options = { env: { PATH: process.env.PATH, HOME: join(cluster.directory, user), ...env } };
  const running = promisify(execFile)(join(process.env.METASTORE_BIN, "metactl"), args, options);
  running.child.stdin.end(input);
  return running;
}

const output = async (user, ...args) => (await metactl(user, args)).stdout;
const describe = async () => JSON.parse(await cluster.metactl("-o", "json", "deployment", "describe", "prices"));

async function newPage() {
  const { page } = await openPage(browser, cluster.url);
  // The provider's pages would load a font.
  await page.route((url) => url.hostname !== "127.0.0.1", (route) => route.abort());
  return page;
}

/** Starts `metactl login`, and opens the URL that it prints. */
async function startLogin(user, flags, env) {
  const login = metactl(user, ["login", "--dispatcher", cluster.url, "--cacert", cluster.ca, ...flags], { env });
  const lines = createInterface({ input: login.child.stderr });
  const url = new Promise((resolve) => lines.on("line", (line) => /http\S+$/.test(line) && resolve(line.match(/http\S+$/)[0])));
  const page = await newPage();
  await page.goto(await Promise.race([url, login]));
  return { login, page };
}

before(async () => {
  cluster = await startCluster();
  [browser, provider] = await Promise.all([launch(), startProvider(cluster.url, GROUPS), buildJar(cluster.directory)]);
  await metactl("admin", ["--context", cluster.context, "secret", "put", "sso"], { input: `${CLIENT_SECRET}\n` });
  await cluster.metactl("sso", "connect", provider.url, "--client-id", "metastore", "--client-secret-name", "sso");
  for (const team of ["payments", "search"]) {
    await cluster.metactl("team", "create", team, "--private");
    await cluster.metactl("team", "add", team, `group:${team}`, "--role", "submitter");
  }
});

after(async () => {
  await browser?.close();
  provider?.stop();
  await cluster?.stop();
});

test("a user's running deployment is handed to a team without a restart", async () => {
  const env = { METACTL_TOKEN: await cluster.token("founder", "submitter"), METACTL_DISPATCHER: cluster.url, METACTL_CACERT: cluster.ca };
  const run = "{engine: process, jar: chatty.jar, args: [tick], secret-env: {DB: db}}";
  await writeFile(join(cluster.directory, "prices.yaml"), `name: prices\nhealthy-after: 1s\nrun: ${run}\n`);
  await metactl("founder", ["secret", "put", "db"], { env, input: "sesame" });
  await metactl("founder", ["deployment", "apply", "-f", join(cluster.directory, "prices.yaml"), "--wait"], { env });
  job = (await describe()).job;
  assert.match(await cluster.metactl("team", "transfer", "payments", "--from", "founder"), /deployments: 1, jobs: 1/);
  await cluster.metactl("token", "revoke", "founder");
  await sleep(1000);
  const status = JSON.parse(await cluster.metactl("-o", "json", "job", "status", job));
  assert.deepEqual([status.state, status.attempt, status.team, (await describe()).job], ["RUNNING", 1, "payments", job]);
});

test("a member signs in to the console, and restarts the deployment", async () => {
  const page = await newPage();
  await page.goto(`${cluster.url}/ui/deployments/prices`);
  await audit(page, "login-sso");
  await page.getByRole("link", { name: "Sign in with single sign-on" }).click();
  await signIn(page, "ben");
  // The buttons appear before the scripts that handle them have loaded.
  await page.waitForURL("**/ui/deployments/prices");
  await page.locator("main").getByRole("button", { name: /^Restart:/ }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Restart" }).click();
  await page.locator("#events", { hasText: "ben@example.com" }).waitFor();
  await page.locator("#events", { hasText: "generation 2 is healthy" }).waitFor();

  await page.getByRole("link", { name: "Secrets" }).click();
  await page.waitForURL("**/ui/secrets");
  await page.locator("[name=name]").fill("api");
  await page.locator("[name=value]").fill("sesame");
  await page.getByRole("button", { name: "Store secret" }).click();
  await page.locator("#secret-api", { hasText: "team:payments" }).waitFor();
  await page.getByRole("link", { name: "Teams" }).click();
  await page.waitForURL("**/ui/teams");
  await page.locator("#team-search", { hasText: "Only its members" }).waitFor();
  await audit(page, "teams");
  await page.getByRole("button", { name: "Log out" }).click();
  await page.getByRole("heading", { name: "Log in" }).waitFor();
  assert.doesNotMatch(await cluster.metactl("sso", "sessions"), /ben@/);
});

test("metactl logs in with a browser, and its context has the team", async () => {
  const { login, page } = await startLogin("ada", ["--callback-port", "0"], { BROWSER: "true" });
  await signIn(page, "ada");
  assert.match((await login).stdout, /^logged in as ada@example.com until .*: viewer, submitter of team payments\n$/);
  assert.match(await output("ada", "deployment", "list"), /\nprices /);
  assert.match(await output("ada", "deployment", "apply", "-f", join(cluster.directory, "prices.yaml")), /stays at generation 2/);
});

test("a member of another team logs in with the device flow, and reads nothing on any port", async () => {
  const { login, page } = await startLogin("cy", []);
  await page.getByRole("button", { name: "Continue" }).click();
  await signIn(page, "cy");
  await login;
  for (const list of ["deployment", "run", "job", "icp", "secret"]) {
    assert.doesNotMatch(await output("cy", "--team", "", list, "list"), /prices|payments|jar-/, list);
  }
  await assert.rejects(output("cy", "deployment", "logs", "prices"), /belongs to a private team/);
  await assert.rejects(output("cy", "job", "logs", job), /job/);

  const [ca, replica] = [await readFile(cluster.ca), `https://${cluster.endpoints[0]}`];
  const get = async (user, path) => {
    const directory = join(cluster.directory, user, ".config/metastore/sessions");
    const token = await readFile(join(directory, (await readdir(directory))[0]), "utf8");
    const options = { ca, headers: { authorization: `Bearer ${token}` } };
    const response = await new Promise((resolve, reject) => https.get(replica + path, options, resolve).on("error", reject));
    return `${response.statusCode} ${await text(response)}`;
  };
  for (const path of ["/run-async", "/jobs/overview", "/icp", `/jobs/${job}`, `/jobs/${job}/history`]) {
    assert.match(await get("ada", path), /^200 .*(prices|payments|Chatty|chatty)/, path);
    assert.doesNotMatch(await get("cy", path), /prices|payments|Chatty|chatty/, path);
  }
  assert.match(await get("cy", `/kv/job/${job}`), /^40[13] /);
});

test("a pipeline exchanges its own token, and the audit log names everyone", async () => {
  const claim = ["--claim", "repository=example/prices"];
  await cluster.metactl("sso", "trust", "deployer", "--issuer", provider.url, "--audience", "metastore", ...claim);
  await cluster.metactl("team", "add", "payments", "deployer", "--role", "submitter");
  const claims = { iss: provider.url, aud: "metastore", sub: "run 7", exp: Math.floor(Date.now() / 1000) + 300, repository: "example/prices" };
  const signed = [{ alg: "RS256" }, claims].map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
  const input = `${signed}.${sign("sha256", Buffer.from(signed), provider.privateKey).toString("base64url")}\n`;
  const env = { METACTL_DISPATCHER: cluster.url, METACTL_CACERT: cluster.ca };
  await metactl("runner", ["login", "--pipeline", "deployer"], { env, input });
  await metactl("runner", ["deployment", "restart", "prices"], { env });

  const log = await readFile(join(cluster.directory, "cluster/dispatcher-1.log"), "utf8");
  assert.match(log, /audit.*ben@example.com.*\/deployments\/prices\/restart/);
  assert.match(log, /audit.*deployer.*run 7/);
  assert.doesNotMatch(log, /mst_[0-9a-f]|eyJ|a secret of/);
});

test("sessions outlast the provider, until one command ends them", async () => {
  provider.stop();
  assert.match(await output("ada", "whoami"), /teams: payments \(submitter\)/);
  assert.equal(await output("cy", "logout"), "logged out\n");
  await cluster.metactl("token", "revoke", "ada@example.com");
  await sleep(1000);
  await assert.rejects(output("ada", "deployment", "list"), /revoked; run metactl login/);
  assert.match(await cluster.metactl("doctor"), /: 0 violations/);
});
