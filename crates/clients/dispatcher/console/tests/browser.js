// Drives headless Chromium, and checks what must hold on every page.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";

import axe from "axe-core";
import { chromium } from "playwright-core";

/** Generous, because the machine may be busy. No test relies on how long a step takes. */
const PATIENCE_MS = 60000;

export function launch() {
  const candidates = process.env.PATH.split(delimiter).map((directory) => join(directory, "chromium"));
  return chromium.launch({ executablePath: process.env.CHROMIUM ?? candidates.find(existsSync) });
}

/** Opens a page with its own cookies. `problems` collects its console errors, exceptions, alerts and foreign requests. */
export async function openPage(browser, url) {
  const context = await browser.newContext({ ignoreHTTPSErrors: true, viewport: { width: 1280, height: 800 } });
  context.setDefaultTimeout(PATIENCE_MS);
  const [page, problems] = [await context.newPage(), []];
  page.on("console", (message) => message.type() === "error" && problems.push(`${message.text()} ${message.location().url}`));
  page.on("pageerror", (error) => problems.push(String(error)));
  page.on("dialog", (dialog) => problems.push(`a script opened "${dialog.message()}"`) && dialog.dismiss());
  page.on("request", (request) => request.url().startsWith(url) || problems.push(`loaded ${request.url()}`));
  return { page, problems };
}

export async function logIn(page, url, token) {
  await page.goto(url);
  await page.getByLabel("Token").fill(token);
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Log out" }).waitFor();
}

/**
 * Checks the page in light at desktop width and in dark at phone width: no markup of a user became an element, nothing
 * overflows, no button is hidden, and axe-core has no serious finding. CONSOLE_SCREENSHOTS names a directory for a picture of each.
 */
export async function audit(page, name) {
  assert.equal(await page.locator("main img, main script, main iframe, dialog img, #notice img").count(), 0, name);
  await page.evaluate(`${axe.source}; null`);
  for (const [colorScheme, width] of [["dark", 375], ["light", 1280]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 800 });
    const { violations } = await page.evaluate(() => window.axe.run({ preload: false, resultTypes: ["violations"] }));
    const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
    const findings = serious.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`));
    if (process.env.CONSOLE_SCREENSHOTS) {
      await page.screenshot({ path: join(process.env.CONSOLE_SCREENSHOTS, `${name}-${colorScheme}.png`), fullPage: true, caret: "initial" });
    }
    assert.deepEqual(findings, [], `${name}, ${colorScheme}`);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width, `${name} overflows`);
    // The page of each node has the buttons of its row.
    assert.deepEqual(await page.locator("button[data-method]:not(:visible, #live *)").allTextContents(), [], `${name} hides buttons`);
  }
}
