// The members that tests/src/browser.rs has started for a scene.
import { execFileSync } from "node:child_process";
import { base64, call } from "./gateway.js";

/** @type {{members: {name: string, url: string, pid: number}[], kvctlPath: string}} */
export const { members, kvctlPath } = JSON.parse(process.argv[2]);

/** The console of the first member. */
export const consoleUrl = `${members[0].url}/console/`;

/** @param {string} words separated by blanks */
export const kvctl = (words) => execFileSync(kvctlPath, words.split(" "), { encoding: "utf8" });

/**
 * Writes a key through the first member.
 * @param {string | Buffer} key
 * @param {string | Buffer} value
 * @returns {Promise<string>} the revision
 */
export async function put(key, value, lease = 0) {
  if (lease) await call(members[0].url, "lease/grant", { TTL: 3600, ID: lease });
  return (await call(members[0].url, "kv/put", { key: base64(key), value: base64(value), lease })).header.revision;
}

/** Writes something for each screen, and returns the revision of the first key. */
export async function fill() {
  const first = await put("/app/settings", '{"replicas":1,"image":"web"}');
  await put("/app/settings", '{"replicas":2,"image":"web"}');
  await put("/app/greeting", "hello");
  await put("/registry/pods/shop/web", "k8s\0\n\x09\n\x02v1\x12\x03Pod\x12\x0d\n\x0b\n\x03web\x1a\x04shop");
  await put("/registry/secrets/shop/token", "swordfish");
  // The older key holds the lock, although it sorts last.
  await put("/locks/deploy/2b", "", 0x2b);
  await put("/locks/deploy/1a", "", 0x1a);
  await put("/elections/scheduler/3c", "node-7", 0x3c);
  return first;
}
