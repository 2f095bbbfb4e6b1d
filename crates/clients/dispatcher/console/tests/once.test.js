// Presses every button and form that changes something, behind a proxy that loses responses, and counts the effects.
// Every press is a double click. The controls are in controls.js, and one that is missing there fails the test.

import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { after, afterEach, before, test } from "node:test";

import { audit, launch, openPage } from "./browser.js";
import { buildJar, startCluster } from "./cluster.js";
import { CONTROLS, createFixtures, until } from "./controls.js";
import { startFlink } from "./flink.js";
import { startLossyProxy } from "./lossy-proxy.js";

const SOURCES = join(import.meta.dirname, "../../src/console");
/** The console takes two presses within this time for a double click. */
const DOUBLE_PRESS_MS = 500;

let cluster, flink, browser, proxy, fixtures, page;
let objects = 0;
/** The controls that any page has shown, and those that were pressed. */
const [shown, pressed] = [new Set(), new Set()];

before(async () => {
  flink = await startFlink({ single: [{ name: "Source: ticks", inputs: [], busy: 0.1 }] });
  cluster = await startCluster([`engine.flink.rest=${flink.address}`, "node.slots=32"]);
  [browser, proxy] = await Promise.all([launch(), startLossyProxy(cluster)]);
  fixtures = await createFixtures(cluster, proxy.url, await buildJar(cluster.directory));
  ({ page } = await openPage(browser, proxy.url));
});

afterEach(async () => {
  Object.assign(proxy, { lose: undefined, frozen: undefined });
  if (page.url().startsWith(proxy.url)) await page.evaluate(() => sessionStorage.clear());
});

after(async () => {
  await browser?.close();
  proxy?.stop();
  flink?.stop();
  await cluster?.stop();
});

/** Identifies buttons and forms in the page. The names of objects are left out. */
function identify(elements) {
  return elements.map(({ dataset, form, textContent }) => {
    return dataset.method ? `${textContent} (${dataset.method} /${dataset.url.split("/")[1]})` : `#${form.id}`;
  });
}

async function open(route) {
  await page.goto(proxy.url + route);
  const controls = page.locator("button[data-method], main form:not([role=search]) button");
  for (const control of await controls.evaluateAll(identify)) shown.add(control);
}

function buttonOf({ label, form }, { within = "main" }) {
  return page.locator(form ? `#${form} button.primary` : `${within} button[aria-label^="${label}:"]`).first();
}

async function press(control, target) {
  const button = buttonOf(control, target);
  await target.fill?.(page);
  pressed.add(...(await button.evaluateAll(identify)));
  const needsConfirmation = await button.getAttribute("data-confirm");
  await button.dblclick({ noWaitAfter: true });
  if (needsConfirmation) await page.locator("#dialog-confirm").dblclick({ noWaitAfter: true });
  return { needsConfirmation };
}

/** Runs in the page, and shortens the backoff between the attempts of a change. */
function shortenPauses() {
  const original = window.setTimeout;
  window.setTimeout = (callback, ms) => original(callback, ms <= 1000 ? ms / 10 : ms);
}

/** Returns what the page says about the last press, and closes its dialog. */
async function outcome() {
  const message = page.locator("dialog[open] #dialog-text, #form-error:not(:empty), #notice:not(:empty)").last();
  const text = await message.textContent();
  if (!(await page.locator("dialog[open]").count())) return text;
  const title = await page.locator("#dialog-title").textContent();
  await page.locator("#dialog-close").click();
  return `${title}. ${text}`;
}

/** Loses the first response of each route. A form may call several. */
function loseFirst(lose) {
  const routes = new Set();
  proxy.lose = (route, response) => !routes.has(route) && routes.add(route) && (lose(response), true);
  return routes;
}

/** Holds the next response, and resolves once the dispatcher has sent it. */
function holdNext() {
  return new Promise((resolve) => {
    proxy.lose = () => {
      proxy.lose = undefined;
      resolve();
      return true;
    };
  });
}

/** Each presses a control, and checks what the page says. A frozen page still offers a button whose object has changed. */
const FAULTS = {
  // Chromium repeats the request by itself.
  async "a closed connection"(control, target) {
    const lost = loseFirst((response) => response.destroy());
    await press(control, target);
    const said = await outcome();
    assert.ok(lost.size > 0, "no response was lost");
    return said;
  },

  async "a proxy that fails until the user tries again"(control, target) {
    proxy.frozen = target.page;
    proxy.lose = (_, response) => response.writeHead(502).end();
    await page.evaluate(shortenPauses);
    const { needsConfirmation } = await press(control, target);
    assert.match(await outcome(), /outcome is unknown\. It is safe to try again/);
    proxy.lose = undefined;
    if (control.label && !needsConfirmation) await page.waitForTimeout(DOUBLE_PRESS_MS);
    await press(control, target);
    return outcome();
  },

  async "a reload before the response"(control, target) {
    proxy.frozen = target.page;
    await Promise.all([holdNext(), press(control, target)]);
    await page.reload();
    const said = await outcome();
    assert.match(said, /outcome is unknown|was accepted/);
    if (said.includes("was accepted") || !(await buttonOf(control, target).count())) return undefined;
    await press(control, target);
    return outcome();
  },
};

test("controls.js has every button and form of the pages' source", () => {
  const found = globSync("**/*.rs", { cwd: SOURCES }).flatMap((file) => {
    const source = readFileSync(join(SOURCES, file), "utf8");
    const all = (pattern) => [...source.matchAll(pattern)].map(([, name]) => name);
    // A label is the field of an action, or the first text that is passed to a function which takes one.
    const makers = [...all(/let (\w+) = \|label\b/g), ...all(/fn (\w+)\([^)]*\blabel:[^)]*\) -> Action/g)];
    const labels = [/\blabel: "([^"]+)"/g, ...makers.map((maker) => new RegExp(`\\b${maker}\\([^"()]*"([A-Z][^"]*)"`, "g"))];
    const buttons = /\bAction \{/.test(source) ? labels.flatMap(all) : [];
    return [...buttons, ...all(/\bform (#[\w-]+) [^{]*method="dialog"/g)].map((name) => `${file}: ${name}`);
  });
  const listed = CONTROLS.map(({ file, label, form }) => `${file}: ${label ?? `#${form}`}`);
  assert.deepEqual(new Set(found), new Set(listed));
});

test("a change is repeated without the user if one response is lost", async () => {
  const control = CONTROLS.find(({ label }) => label === "Trigger");
  const target = await control.prepare(fixtures, "repeated");
  await open(target.page);
  loseFirst((response) => response.writeHead(504).end());
  await press(control, target);
  assert.deepEqual([await outcome(), await target.count()], ["The request is stored.", 1]);
});

test("a press after an unknown outcome says that it is the earlier request, and the next one is new", async () => {
  const control = CONTROLS.find(({ label }) => label === "Trigger");
  const target = await control.prepare(fixtures, "resent");
  await open(target.page);
  await Promise.all([holdNext(), press(control, target)]);
  await page.reload();
  await page.locator("dialog li", { hasText: "Trigger: resent" }).waitFor();
  await audit(page, "interrupted");
  await outcome();

  // A rejection says nothing about the earlier attempt.
  proxy.lose = (_, response) => response.writeHead(401).end();
  await press(control, target);
  await page.locator("dialog[open]", { hasText: /login has ended.*outcome is unknown\.\s*Close/ }).waitFor();
  await audit(page, "outcome-unknown");
  await outcome();

  proxy.lose = undefined;
  await buttonOf(control, target).click();
  await page.locator("dialog[open]", { hasText: "sends that request again" }).waitFor();
  await audit(page, "resend");
  await page.locator("#dialog-confirm").click();
  assert.match(await outcome(), /your earlier request/);
  assert.equal(await target.count(), 1);
  await open(target.page);
  await press(control, target);
  assert.deepEqual([await outcome(), await target.count()], ["The request is stored.", 2]);
});

test("a rejection that the browser's own repeat gets leads to no second effect", async () => {
  const control = CONTROLS.find(({ label }) => label === "Trigger");
  const target = await control.prepare(fixtures, "rejected");
  await open(target.page);
  proxy.lose = (_, response) => response.writeHead(429).end();
  await press(control, target);
  assert.match(await outcome(), /request failed/);
  proxy.lose = undefined;
  await press(control, target);
  assert.deepEqual([await outcome(), await target.count()], ["The request is stored.", 1]);
});

test("a reload tells of an accepted run, and keeps the trigger id of one that has not arrived", async () => {
  const control = CONTROLS.find(({ form }) => form === "submit-run");
  const [target, triggerId] = [await control.prepare(fixtures, "reloaded"), page.locator("[name=triggerId]")];
  await open(target.page);
  const first = await triggerId.inputValue();
  await page.route("**/run-async", () => {});
  await Promise.all([page.waitForRequest("**/run-async"), press(control, target)]);
  await page.reload();
  await page.unroute("**/run-async");
  assert.match(await outcome(), /outcome is unknown/);
  assert.equal(await triggerId.inputValue(), first);

  await Promise.all([holdNext(), press(control, target)]);
  await page.reload();
  await page.locator("dialog[open]", { hasText: `Run ${first} was accepted` }).waitFor();
  assert.notEqual(await triggerId.inputValue(), first);
  await audit(page, "accepted");
  await page.getByRole("button", { name: "Open the run" }).click();
  await page.waitForURL(`**/ui/runs/${first}`);
});

test("a slow double click on Cordon does not press Uncordon", async () => {
  await open("/ui/nodes/jobmaster-1");
  const uncordon = page.getByRole("button", { name: "Uncordon" });
  await page.getByRole("button", { name: "Cordon" }).click();
  await uncordon.hover();
  await page.waitForTimeout(DOUBLE_PRESS_MS);
  await page.mouse.down({ clickCount: 2 });
  await page.mouse.up({ clickCount: 2 });
  assert.equal(await uncordon.getAttribute("aria-busy", { timeout: 5000 }), null);
  assert.equal(await page.locator("#notice").textContent(), "Node jobmaster-1 takes no new jobs.");
  await fixtures.api("DELETE /nodes/jobmaster-1/drain");
});

test("the page of a package whose removal completes shows no error", async () => {
  await open((await CONTROLS.find(({ label }) => label === "Remove").prepare(fixtures, "watched")).page);
  await fixtures.api("DELETE /icp/watched/1");
  await page.locator("#callout", { hasText: /no longer exists|cannot be shown/ }).waitFor();
  assert.equal(await page.locator("h1").textContent(), "Removed");
  await audit(page, "removed");
});

test("concurrent uploads with one idempotency key store one JAR", async () => {
  const ids = await Promise.all([1, 2, 3].map(() => fixtures.upload("raced.jar", { "Idempotency-Key": "raced" })));
  assert.equal(new Set(ids).size, 1);
  assert.notEqual(await fixtures.upload("raced.jar", { "Idempotency-Key": "other" }), ids[0]);
  assert.equal(await fixtures.countJars("raced.jar"), 2);
});

for (const control of CONTROLS) {
  for (const [fault, pressWithFault] of Object.entries(FAULTS)) {
    test(`${control.label ?? control.form}${control.variant ?? ""} in ${control.file} acts once despite ${fault}`, async () => {
      const target = await control.prepare(fixtures, `object-${++objects}`);
      await open(target.page);
      const said = await pressWithFault(control, target);
      if (said !== undefined) assert.match(said, control.says);
      await until("an effect", target.count);
      assert.equal(await target.count(), 1, `the page said: ${said}`);
    });
  }
}

test("every button and form that the pages have shown was pressed", () => {
  assert.deepEqual(shown.difference(pressed), new Set());
});
