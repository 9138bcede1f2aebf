// With a million keys, each screen is painted within 300 ms of its navigation.
import assert from "node:assert/strict";
import { browse, open, shows } from "../browser.js";
import { consoleUrl, members } from "../cluster.js";
import { base64, call } from "../gateway.js";

const [KEYS, LEASES, ROUNDS, LIMIT_MS] = [1_000_000, 10_000, 5, 300];

// Keys arrive in no order, so neighbours in the index are far apart in memory. Each has a lease.
await Promise.all([0, 1, 2, 3].map(async (writer) => {
  for (let lease = 1 + writer; lease <= LEASES; lease += 4) {
    await call(members[0].url, "lease/grant", { TTL: 3600, ID: lease });
    const success = Array.from({ length: KEYS / LEASES }, (_, at) => {
      const number = ((lease * KEYS / LEASES + at) * 618_031) % KEYS;
      return { request_put: { key: base64(`/registry/events/space-${number % 50}/${number}`), value: "dg==", lease } };
    });
    await call(members[0].url, "kv/txn", { success });
  }
}));

await browse(consoleUrl, async (page) => {
  const slow = [];
  for (const [path, text] of [
    ["./", "3 of 3"],
    ["load", "1,000,000"],
    ["keys", "1,000,000"],
    ["keys?at=5001", "500,000"],
    ["keys?prefix=/registry/events/", "20,000"],
    ["keys?prefix=/registry/events/space-7/", "Next page"],
    ["key?key=/registry/events/space-7/7", "version 1"],
    ["leases", "and 90 more"],
  ]) {
    const times = [];
    for (let round = 0; round < ROUNDS; round++) {
      await open(page, path);
      times.push(await page.evaluate(() => new Promise((resolve) => {
        requestAnimationFrame(() => setTimeout(() => resolve(Math.round(performance.now()))));
      })));
      await shows(page, "main", text);
    }
    console.log(`${path}: ${times.join(", ")} ms`);
    if (times.toSorted((one, other) => one - other)[ROUNDS >> 1] > LIMIT_MS) slow.push(path);
  }
  assert.deepEqual(slow, []);
});
