// Makes server/docs/console.png: the load screen after two minutes of a synthetic load.
//
//   node tests/browser/picture.js URL     with the console's address that a new `kvd dev` prints
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { browse, open } from "./browser.js";
import { base64, call } from "./gateway.js";

const url = new URL(process.argv[2]).href;
let isDone = false;

/**
 * Sends requests from a loopback address of its own, at a rate that swings.
 * @param {number} number the last part of that address
 * @param {string} kind of Kubernetes' objects
 * @param {number} rate requests a second
 * @param {number} [bytes] of each value; without it, the client lists
 */
async function client(number, kind, rate, bytes) {
  for (let count = 0; !isDone; count++) {
    const fields = bytes
      ? { key: base64(`/registry/${kind}/default/${count % 100}`), value: base64("x".repeat(bytes)) }
      : { key: base64(`/registry/${kind}/`), range_end: base64(`/registry/${kind}0`) };
    await call(url, bytes ? "kv/put" : "kv/range", fields, `127.0.1.${number}`);
    await sleep(1000 / rate / (1 + 0.7 * Math.sin(performance.now() / 12_000 + number)));
  }
}

await browse(url, async (page) => {
  client(11, "pods", 8, 3000);
  client(12, "leases", 12, 400);
  client(13, "events", 6, 800);
  client(14, "minions", 2, 6000);
  client(15, "configmaps", 0.5, 2000);
  client(16, "deployments", 1, 3000);
  await sleep(72_000);
  client(42, "pods", 3);
  await sleep(48_000);
  await open(page, "load");
  await page.screenshot({ path: fileURLToPath(new URL("../../server/docs/console.png", import.meta.url)) });
  isDone = true;
});
