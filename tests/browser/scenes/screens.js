// An operator clicks through all screens, which keep themselves up to date.
import assert from "node:assert/strict";
import { browse, follow, open, shows } from "../browser.js";
import { consoleUrl, fill, kvctl, members, put } from "../cluster.js";
import { base64, call } from "../gateway.js";

const first = await fill();
await browse(consoleUrl, async (page) => {
  await shows(page, "#health", "3 of 3 voters answer, and the cluster tolerates 1 failure");
  await shows(page, "#leaders", "the first election");
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await page.locator(".command", { hasText: "kvctl doctor" }).getByRole("button").click();
  assert.equal(await page.evaluate(() => navigator.clipboard.readText()), "kvctl doctor");
  await call(members[0].url, "maintenance/alarm", { action: "ACTIVATE", alarm: "NOSPACE", memberID: 1 });
  await shows(page, "#health", "Problem: alarm NOSPACE");
  await shows(page, "#findings .command", "kvctl alarm disarm");
  kvctl("alarm disarm");
  await shows(page, "#alarms", "none");

  kvctl("quota set /app/ --keys 2");
  const raise = page.locator("#findings code", { hasText: "kvctl quota set" });
  kvctl((await raise.innerText()).replace("kvctl ", ""));
  await shows(page, "#health", "Healthy");

  await follow(page, "Load");
  await follow(page, "60 min");
  await call(members[2].url, "kv/put", { key: base64("/flood/a/1"), value: base64("x".repeat(1e6)) }, "127.0.0.42");
  await shows(page, "#culprit", /127\.0\.0\.42 causes \d+ % of the load, mostly on \/flood\/a\//);
  await shows(page, "#heat", "/flood/a/");
  await shows(page, "#sizes", "/flood/a/");
  await shows(page, "#slow", "commit and apply");
  assert.equal(await page.locator(".chart svg").count(), 3);

  await follow(page, "Keys");
  await shows(page, "#tree tr", /\/app\/\s+2/);
  await follow(page, "/app/");
  await follow(page, "settings");
  await shows(page, "#diff del", '"replicas": 1');
  await shows(page, "#diff ins", '"replicas": 2');
  await follow(page, first);
  await shows(page, "#value pre", '"replicas": 1');
  await follow(page, "hex");
  await shows(page, "#value pre", "7b 22 72 65");
  await page.goBack();
  await shows(page, "#value pre", '"replicas": 1');

  await open(page, "keys?prefix=/app/");
  await page.getByLabel("Revision or time").fill(first);
  await page.keyboard.press("Enter");
  await shows(page, "#past", `at revision ${first}`);
  assert.deepEqual(await page.locator("#tree tbody th").allInnerTexts(), ["settings"]);

  // Changes during a pause arrive afterwards, each once.
  await open(page, "keys");
  await follow(page, "Watch changes");
  await shows(page, "#change-count", "0 so far");
  await put("/registry/secrets/shop/token", "swordfish 2");
  await shows(page, "#change-count", "1 so far");
  await page.getByRole("button", { name: "Pause" }).click();
  await put("/app/greeting", "later");
  await page.getByRole("button", { name: "Resume" }).click();
  await shows(page, "#changes td", "later");
  assert.deepEqual(await page.locator("#changes td:last-child").allInnerTexts(), ["later", "(hidden)"]);

  await follow(page, "/registry/secrets/shop/token");
  await shows(page, "#hidden", "is hidden");
  assert.doesNotMatch(await page.content(), /swordfish/);
  await follow(page, "Show the value");
  await shows(page, "#value pre", "swordfish 2");
  await open(page, "key?key=/registry/pods/shop/web");
  await shows(page, "#value h2", "v1 Pod shop/web");

  await follow(page, "Leases");
  await shows(page, ".queue", /\/locks\/deploy.*holds\s+0+2b.*waits, 1\s+0+1a/s);
  await shows(page, ".queue", /\/elections\/scheduler.*leads.*node-7/s);
  kvctl((await page.innerText(".queue .command code")).replace("kvctl ", ""));
  await shows(page, ".queue", /holds\s+0+1a/);

  // A value from before a compaction keeps a link that works.
  kvctl(`compaction ${await put("last", "")}`);
  await open(page, "key?key=/app/settings&at=now");
  await page.locator("#history tbody a").click();
  await shows(page, "main", /This is the key at revision.*"replicas": 2/s);
});
