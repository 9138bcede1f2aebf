// Every screen is accessible, light and dark, wide and narrow. Its screenshots go to target/console, for people.
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import axe from "axe-core";
import { browse, open, shows } from "../browser.js";
import { consoleUrl, fill, kvctl, put } from "../cluster.js";

const SCREENS = {
  cluster: "./",
  load: "load?over=600",
  keys: "keys?prefix=/app/&live=1",
  key: "key?key=/app/settings",
  leases: "leases",
};

await fill();
await put(`/app/${"long".repeat(40)}/9`, "", 9);
await browse(consoleUrl, async (page) => {
  /** @type {string[]} */
  const faults = [];
  /** @param {string} screen */
  async function inspect(screen) {
    await page.evaluate(axe.source);
    for (const colorScheme of /** @type {const} */ (["light", "dark"])) {
      for (const width of [360, 1280]) {
        const name = `${screen}-${colorScheme}-${width}`;
        await page.emulateMedia({ colorScheme });
        await page.setViewportSize({ width, height: 700 });
        const path = fileURLToPath(new URL(`../../../target/console/${name}.png`, import.meta.url));
        await page.screenshot({ path, fullPage: true, caret: "initial" });
        if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth)) faults.push(`${name} is too wide`);
        /** @type {axe.AxeResults} */
        const { violations } = await page.evaluate("axe.run({ resultTypes: ['violations'] })");
        faults.push(...violations.map((it) => `${name}: ${it.help}: ${it.nodes[0].html}`));
      }
    }
  }
  /** Presses Tab until a link has the focus, and follows it. @param {string} text */
  async function press(text) {
    for (let tabs = 0; text !== (await page.evaluate(() => document.querySelector("a:focus")?.textContent)); tabs++) {
      assert(tabs < 100, `the keyboard does not reach ${text}`);
      await page.keyboard.press("Tab");
    }
    await page.keyboard.press("Enter");
  }

  for (const [link, heading] of [["Keys", "All keys"], ["/app/", "/app/"], ["greeting", "greeting"]]) {
    await press(link);
    await shows(page, "h1", heading);
  }
  // A refresh keeps the focus.
  await page.getByRole("link", { name: "hex" }).focus();
  await put("/app/greeting", "again");
  await shows(page, "#value pre", "again");
  await shows(page, "a:focus", "hex");

  for (const [screen, path] of Object.entries(SCREENS)) {
    await open(page, path);
    if (screen === "keys") {
      await shows(page, "#change-count", "0 so far");
      await put("/app/greeting", "hello");
      await shows(page, "#change-count", "1 so far");
    }
    await page.getByRole("button", { name: "Pause" }).click();
    await inspect(screen);
  }
  kvctl("user add root:r");
  kvctl("auth enable");
  await page.reload();
  await shows(page, "h1", "Log in");
  await inspect("login");
  assert.deepEqual(faults, []);
});
