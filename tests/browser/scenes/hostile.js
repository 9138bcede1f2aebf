// Keys, values and names stay text on every screen.
import assert from "node:assert/strict";
import { browse, follow, logIn, open, shows } from "../browser.js";
import { consoleUrl, kvctl, put } from "../cluster.js";

const MARKUP = `"'><img src=x onerror=alert(1)>`;
/** Each name, and how it is shown. @type {[string | Buffer, string][]} */
const NAMES = [
  [MARKUP, MARKUP],
  ["{{7*7}}&amp;%41+#?a=b", "{{7*7}}&amp;%41+#?a=b"],
  [Buffer.from([0x61, 0xff, 0]), "a\\xff\\x00"],
  ["right\u202eleft", "right\\u202eleft"],
  ["..", ".."],
];

await browse(`${consoleUrl}keys?prefix=/h/&live=1`, async (page) => {
  /** @type {(selector: string, text: string) => Promise<void>} */
  const showsAsText = async (selector, text) => {
    await shows(page, selector, text);
    assert.equal(await page.locator("main img, main script, .session img, [onerror]").count(), 0);
  };
  await shows(page, "#change-count", "0 so far");
  for (const [at, [name, shown]] of NAMES.entries()) {
    const key = Buffer.concat([Buffer.from("/h/"), Buffer.from(name)]);
    await put(key, "old");
    await put(key, `</pre><script>alert(${at})</script>`);
    await showsAsText("#changes td", `/h/${shown}`);
  }
  for (const [at, [, shown]] of NAMES.entries()) {
    await open(page, "keys?prefix=/h/");
    await follow(page, shown);
    await showsAsText("#value pre", `<script>alert(${at})</script>`);
    await showsAsText("#diff ins", `<script>alert(${at})</script>`);
    // A shell would cut the key at its NUL byte.
    assert.equal(await page.locator(".command").count(), shown.includes("\\x00") ? 0 : 1);
  }

  for (const value of [MARKUP.repeat(2 ** 20 / MARKUP.length), Buffer.alloc(2 ** 20, 0xff), "[".repeat(2 ** 20)]) {
    await put("large", value);
    await open(page, "key?key=large");
    await showsAsText("#value", "Only the beginning is shown");
  }

  await put(`/${MARKUP}/7`, MARKUP, 7);
  const query = encodeURIComponent(MARKUP);
  for (const path of ["leases", "load?over=3600", "keys", `keys?prefix=${query}`, `key?key=${query}`]) {
    await open(page, path);
    await showsAsText("main", MARKUP);
  }

  const user = "<img/src=x/onerror=alert(1)>";
  kvctl(`user add ${user}:p`);
  kvctl("user add root:r");
  kvctl("auth enable");
  kvctl(`--user root:r user grant-role ${user} root`);
  kvctl(`--user ${user}:p get large --count-only -w fields`);
  await open(page, "load?over=3600");
  await logIn(page, user, "p");
  await showsAsText(".user", user);
  await showsAsText("#clients", user);
});
