// A page of another origin gets nothing from the console, although the members allow it the JSON gateway.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { browse, shows } from "../browser.js";
import { consoleUrl, put } from "../cluster.js";

await put("a", "PRIVATE");
const target = new URL("key?key=a", consoleUrl);
// Another port of the member's own address is the closest that an origin can be.
const server = createServer((_, response) => response.setHeader("content-type", "text/html").end("<p>other"));
await once(server.listen(0, target.hostname).unref(), "listening");
const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());

await browse(target.href, async (page) => {
  await shows(page, "#value pre", "PRIVATE");
  const other = await page.context().newPage();
  await other.goto(`http://${target.hostname}:${port}/`);
  /** @type {(path: string, options?: RequestInit) => Promise<boolean>} */
  const arrives = (path, options) => other.evaluate(
    ({ url, options }) => fetch(url, options).then(() => true, () => false),
    { url: new URL(path, target).href, options },
  );
  assert(await arrives("/version"), "the browser reaches the member");
  for (const path of ["./", "load", "keys", "key?key=a", "leases", "changes?from=1", "script.js"]) {
    assert(!(await arrives(path)) && !(await arrives(path, { mode: "no-cors" })), path);
  }
  assert(!(await arrives("login", { method: "POST", body: "name=root&password=r" })));

  await other.evaluate((src) => new Promise((onload) => {
    document.body.append(Object.assign(document.createElement("iframe"), { src, onload }));
  }), target.href);
  assert.doesNotMatch(await other.frames()[1].content(), /PRIVATE/);

  const [popup] = await Promise.all([
    page.context().waitForEvent("page"),
    other.evaluate((url) => void window.open(url), target.href),
  ]);
  await shows(popup, "#value pre", "PRIVATE");
  assert.equal(await popup.evaluate(() => window.opener), null);

  // A foreign site can resolve its own name to the member.
  const rebound = await other.goto(target.href.replace(target.hostname, "foreign.test"));
  assert.equal(rebound?.status(), 421);
}, { flags: [`--host-resolver-rules=MAP foreign.test ${target.hostname}`, "--no-proxy-server"] });
