// web.mjs URL PICTURE TEXT...: opens a page in a browser without a window and waits until it shows all the texts. Exits with
// 1 if it does not, or if anything that the page asked for was refused.
import chromium from "@sparticuz/chromium";
import puppeteer from "puppeteer-core";

const [url, picture, ...texts] = process.argv.slice(2);
const args = [...chromium.args, "--no-proxy-server"];
const browser = await puppeteer.launch({ args, executablePath: await chromium.executablePath(), headless: "shell" });
try {
  const page = await browser.newPage();
  await page.setViewport({ width: 1280, height: 800 });
  const refused = [];
  page.on("response", (answer) => answer.status() >= 400 && refused.push(`${answer.status()} ${answer.url()}`));
  await page.goto(url, { waitUntil: "load" });
  for (const text of texts) {
    await page.waitForFunction((text) => document.body.textContent.includes(text), { timeout: 30000 }, text);
  }
  // The graph of a job moves into its place.
  await new Promise((done) => setTimeout(done, 2000));
  await page.screenshot({ path: picture });
  if (refused.length) throw new Error(`refused: ${refused.join("; ")}`);
} finally {
  await browser.close();
}
