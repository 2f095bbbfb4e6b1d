// Prints the median time in milliseconds that Chromium needs to load and draw each URL, one on each line.
// `cargo xtask bench --runs` calls it.

import { setTimeout as sleep } from "node:timers/promises";

import { launch } from "./browser.js";

const LOADS = 9;
/** Longer than the dispatcher reuses the overview's verdict. */
const PAUSE_MS = 1100;

const browser = await launch();
const page = await browser.newPage();
const urls = process.argv.slice(2);
const times = urls.map(() => []);
await page.goto(urls[0]);
for (let load = 0; load < LOADS; load++) {
  await sleep(PAUSE_MS);
  for (const [at, url] of urls.entries()) {
    await page.goto(url);
    times[at].push(await page.evaluate(() => new Promise((drawn) => requestAnimationFrame(() => drawn(performance.now())))));
  }
}
await browser.close();
for (const measured of times) console.log(measured.sort((a, b) => a - b)[LOADS >> 1]);
