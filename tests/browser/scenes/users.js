// A user with one prefix sees nothing else, by any URL.
import assert from "node:assert/strict";
import { browse, follow, logIn, open, shows } from "../browser.js";
import { consoleUrl, kvctl, members, put } from "../cluster.js";
import { base64, call } from "../gateway.js";

await put("/team/a", "mine");
await put("/team0", "FOREIGN");
await put("/team-FOREIGN", "1");
await put("/FOREIGN/7", "FOREIGN", 7);
// This lease has keys on both sides.
await call(members[0].url, "kv/put", { key: base64("/team/leased"), lease: 7 });
kvctl("user add root:r");
kvctl("user add alice:a");
kvctl("role add team");
kvctl("role grant-permission team --prefix read /team/");
kvctl("user grant-role alice team");
kvctl("auth enable");

/** Each of these shows root a foreign key or value, and has none in itself. */
const PATHS = [
  "keys", "keys?at=5", "keys?prefix=/", "keys?prefix=/team", "keys?from=/F", "key?key=/team0", "key?key=/team%30&at=3",
  "key?key=/team0&reveal=1&as=hex", "leases", "leases?from=7", "load?over=3600", "changes?from=1",
  "changes?prefix=/team&from=1",
];
/** These begin within the user's prefix, or show no keys. */
const OWN_PATHS = ["./", "keys?prefix=/team/&from=/", "keys?prefix=/team/&from=/team0", "key?key=/team/../team0"];

await browse(consoleUrl, async (page) => {
  /** The paths whose responses have the word, with the tab's token. */
  const leaks = () => page.evaluate(async (paths) => {
    const [found, token] = [/** @type {string[]} */ ([]), sessionStorage.getItem("token")];
    for (const path of paths) {
      const response = await fetch(path, { headers: token ? { authorization: `Bearer ${token}` } : {} });
      const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
      let text = "";
      // A stream of changes stays open.
      while (!/FOREIGN|"end":/.test(text)) {
        const read = await reader?.read();
        if (!read || read.done) break;
        text += read.value;
      }
      await reader?.cancel();
      if (text.includes("FOREIGN")) found.push(path);
    }
    return found;
  }, [...PATHS, ...OWN_PATHS]);

  assert.deepEqual(await leaks(), []);
  await logIn(page, "root", "wrong");
  await shows(page, "#refusal", "invalid user ID or password");
  await logIn(page, "root", "r");
  await shows(page, ".user", "root");
  assert.deepEqual(await leaks(), PATHS);
  await page.getByRole("button", { name: "Log out" }).click();

  await logIn(page, "alice", "a");
  await shows(page, ".user", "alice");
  assert.deepEqual(await leaks(), []);
  await follow(page, "Load");
  await shows(page, "#trouble", "needs the role root");
  await follow(page, "Keys");
  await follow(page, "/team/");
  await follow(page, "a");
  await shows(page, "#value pre", "mine");

  // An open page loses its content with the permission.
  await page.reload();
  await shows(page, "#value pre", "mine");
  kvctl("--user root:r user revoke-role alice team");
  await shows(page, "#trouble", "lacks the permission");
  await open(page, "leases");
  await shows(page, "#leases", "No leases");
  kvctl("--user root:r user delete alice");
  await shows(page, "#login", "Log in");
}, { expected: /responded with a status of 40[013]/ });
