// Headless Chromium, and the checks that hold for every page of the console.
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";

/** @typedef {import("playwright-core").Page} Page */

/** Milliseconds after which a wait fails, as in the kit. */
const TIMEOUT = 120_000;

/**
 * Runs steps in a new browser. They fail if a page logs an error or a violation of its policy, opens a dialog, gets a
 * cookie, or loads anything from another origin.
 * @param {string} url the first page
 * @param {(page: Page) => Promise<void>} steps
 * @param {{expected?: RegExp, flags?: string[]}} options the log lines that the steps provoke, and Chromium's flags
 */
export async function browse(url, steps, { expected, flags = [] } = {}) {
  const executablePath = process.env.PATH?.split(delimiter).map((it) => join(it, "chromium")).find(existsSync);
  assert(executablePath, "chromium is missing: run `tests/install peers`");
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic", ...flags] });
  // Code that runs in a page has no timeout of its own.
  setTimeout(() => assert.fail("the steps hang"), 8 * TIMEOUT).unref();
  // The tests' CA is unknown to the browser.
  const context = await browser.newContext({ viewport: { width: 1280, height: 860 }, ignoreHTTPSErrors: true });
  context.setDefaultTimeout(TIMEOUT);
  const page = await context.newPage();
  /** @type {string[]} */
  const complaints = [];
  page.on("console", (it) => ["error", "warning"].includes(it.type()) && complaints.push(it.text()));
  page.on("pageerror", (error) => complaints.push(String(error)));
  page.on("dialog", (dialog) => complaints.push(`a dialog: ${dialog.message()}`) && dialog.dismiss());
  page.on("request", (it) => new URL(it.url()).origin !== new URL(url).origin && complaints.push(it.url()));
  try {
    await page.goto(url);
    await steps(page);
    assert.deepEqual(complaints.filter((it) => !expected?.test(it)), []);
    assert.deepEqual(await context.cookies(), []);
  } catch (error) {
    console.error(page.url(), complaints, (await page.innerText("body")).slice(0, 3000));
    throw error;
  } finally {
    await browser.close();
  }
}

/**
 * Waits until a visible element has a text.
 * @param {Page} page
 * @param {string} selector
 * @param {string | RegExp} hasText
 */
export const shows = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

/**
 * Clicks the link with exactly this text.
 * @param {Page} page
 * @param {string} name
 */
export const follow = (page, name) => page.getByRole("link", { name, exact: true }).first().click();

/**
 * Opens a page of the same console, as if its address was typed.
 * @param {Page} page
 * @param {string} path
 */
export const open = (page, path) => page.goto(new URL(path, page.url()).href);

/**
 * Sends the login form.
 * @param {Page} page
 * @param {string} name
 * @param {string} password
 */
export async function logIn(page, name, password) {
  await page.getByLabel("User").fill(name);
  await page.getByLabel("Password").fill(password);
  await page.keyboard.press("Enter");
}
