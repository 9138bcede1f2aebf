// A real kube-apiserver on a cluster of kvd, and controllers that cause a load.
import { spawn } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { Agent, request } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

/** @typedef {(method: string, path: string, object?: object, manager?: string) => Promise<any>} Api */

/**
 * Starts an API server at the first member's address. It ends with this process.
 * @param {string[]} endpoints
 * @returns {Promise<Api>}
 */
export async function startApiServer(endpoints) {
  const [folder, host] = [mkdtempSync(join(tmpdir(), "kvd-apiserver-")), new URL(endpoints[0]).hostname];
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  writeFileSync(join(folder, "key"), privateKey.export({ type: "pkcs1", format: "pem" }));
  writeFileSync(join(folder, "tokens"), "test,admin,admin,system:masters\n");
  const flags = `--etcd-servers=${endpoints} --bind-address=${host} --advertise-address=${host} --endpoint-reconciler-type=none
    --cert-dir=. --service-account-issuer=https://kvd.test --service-account-key-file=key --service-account-signing-key-file=key
    --service-cluster-ip-range=10.96.0.0/16 --token-auth-file=tokens --disable-admission-plugins=ServiceAccount`;
  const server = spawn("kube-apiserver", flags.split(/\s+/), { cwd: folder, stdio: "ignore" });
  server.unref();
  process.on("exit", () => server.kill("SIGKILL") && rmSync(folder, { recursive: true }));
  // It has signed its own certificate.
  const agent = new Agent({ keepAlive: true, rejectUnauthorized: false });
  /** @type {Api} */
  const api = (method, path, object, manager = "kubectl") =>
    new Promise((resolve, reject) => {
      const type = method === "PATCH" ? "application/merge-patch+json" : "application/json";
      const headers = { authorization: "Bearer test", "content-type": type, "user-agent": manager };
      request({ host, port: 6443, method, path, headers, agent }, (response) => {
        const isOk = Number(response.statusCode) < 300;
        json(response).then((body) => (isOk ? resolve(body) : reject(new Error(JSON.stringify(body)))), reject);
      })
        .on("error", reject)
        .end(object && JSON.stringify(object));
    });
  await until(() => api("GET", "/api/v1/namespaces/default"));
  return api;
}

/**
 * Repeats a call until it succeeds, for at most two minutes.
 * @template T
 * @param {() => Promise<T>} attempt
 */
export async function until(attempt) {
  for (const begun = Date.now(); ; await sleep(50)) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() - begun > 120_000) throw error;
    }
  }
}

/** The path of the ConfigMaps of a namespace. @param {string} namespace */
export const configMaps = (namespace) => `/api/v1/namespaces/${namespace}/configmaps`;

/**
 * Creates a shop, and so many objects in ten other namespaces.
 * @param {Api} api
 * @param {number} count
 */
export async function populate(api, count) {
  for (const name of ["shop", "batch"]) await api("POST", "/api/v1/namespaces", { metadata: { name } });
  await api("POST", configMaps("shop"), { metadata: { name: "cart-state" }, data: { items: "0" } }, "helm");
  const teams = Array.from({ length: 10 }, async (_, team) => {
    await api("POST", "/api/v1/namespaces", { metadata: { name: `team-${team}` } });
    for (let at = 0; at < count / 10; at++) {
      const object = { metadata: { name: `app-${at}` }, [at % 2 ? "stringData" : "data"]: { text: "x".repeat(500) } };
      await api("POST", `/api/v1/namespaces/team-${team}/${at % 2 ? "secrets" : "configmaps"}`, object, "helm");
    }
  });
  await Promise.all(teams);
}

/**
 * Repeats a step at about this rate. The result stops it.
 * @param {number} rate steps a second
 * @param {(count: number) => Promise<unknown>} step
 */
export function controller(rate, step) {
  let isStopped = false;
  const done = (async () => {
    for (let count = 0; !isStopped; count++) await Promise.all([step(count), sleep(1000 / rate)]);
  })();
  return () => {
    isStopped = true;
    return done;
  };
}

/** @param {string} namespace @param {string} name @param {Api} api @param {string} manager */
export const rewriting = (api, namespace, name, manager) => () =>
  api("PATCH", `${configMaps(namespace)}/${name}`, { data: { items: String(Math.random()) } }, manager);
