// Behind a real kube-apiserver, the console names a planted controller, and shows objects as that server does.
//
// With KVD_RUNS, it plants each controller so many times, among 10,000 objects, and prints how long the naming took.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { configMaps, controller, populate, rewriting, startApiServer, until } from "../apiserver.js";
import { browse, follow, open, shows } from "../browser.js";
import { consoleUrl, kvctl, members } from "../cluster.js";

const runs = Number(process.env.KVD_RUNS ?? 0);
const api = await startApiServer(members.map((member) => member.url));
await populate(api, runs ? 10_000 : 100);

const container = {
  name: "web",
  image: "web:1",
  env: [{ name: "NO", value: "no" }, { name: "TEXT", value: " a: b\n#c\n" }, { name: "KEY", valueFrom: { secretKeyRef: { name: "db", key: "k", optional: false } } }],
  resources: { limits: { cpu: "500m", memory: "1Gi" } },
  readinessProbe: { httpGet: { port: "http" } },
  livenessProbe: { tcpSocket: { port: 80 } },
};
const pod = { containers: [container], volumes: [{ name: "tmp", emptyDir: {} }], securityContext: { runAsUser: 0 } };
const labels = { app: "web" };
const version = { name: "v1", served: true, storage: true, schema: { openAPIV3Schema: { type: "object", "x-kubernetes-preserve-unknown-fields": true } } };
/** The path of a resource, its directory, and an object. @type {[string, string, object][]} */
const objects = [
  ["api/v1/namespaces/shop/pods", "pods/shop", { spec: pod }],
  ["apis/apps/v1/namespaces/shop/deployments", "deployments/shop", { spec: { replicas: 0, selector: { matchLabels: labels }, template: { metadata: { labels }, spec: pod } } }],
  ["api/v1/namespaces/shop/services", "services/specs/shop", { spec: { ports: [{ port: 80 }] } }],
  ["api/v1/namespaces/shop/secrets", "secrets/shop", { stringData: { password: "swordfish" } }],
  ["api/v1/nodes", "minions", { status: { daemonEndpoints: { kubeletEndpoint: { Port: 10250 } } } }],
  ["apis/coordination.k8s.io/v1/namespaces/shop/leases", "leases/shop", { spec: { renewTime: "2026-01-31T12:00:00.000123Z" } }],
  ["apis/rbac.authorization.k8s.io/v1/clusterroles", "clusterroles", { rules: [{ apiGroups: [""], resources: ["pods"], verbs: ["get"] }] }],
  ["apis/example.org/v1/namespaces/shop/boats", "example.org/boats/shop", { apiVersion: "example.org/v1", kind: "Boat", length: 7.5 }],
];
await api("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
  metadata: { name: "boats.example.org" },
  spec: { group: "example.org", scope: "Namespaced", names: { plural: "boats", kind: "Boat" }, versions: [version] },
});
await until(() => api("GET", "/apis/example.org/v1/boats"));
for (const [path, directory, object] of objects) {
  const served = await api("POST", `/${path}`, { metadata: { name: "web" }, ...object });
  delete served.metadata.managedFields;
  delete served.metadata.resourceVersion;
  const input = kvctl(`get /registry/${directory}/web --yaml --reveal`);
  const read = execFileSync("kubectl", "patch --local -f - --type=merge -p {} -o json".split(" "), { input, encoding: "utf8" });
  const withoutNulls = (/** @type {string} */ text) => JSON.parse(text, (_, value) => value ?? undefined);
  assert.deepEqual(withoutNulls(read), withoutNulls(JSON.stringify(served)), input);
}
assert.match(kvctl("get /registry/secrets/shop/web --yaml"), /password: .?\(hidden\)/);
await api("PATCH", "/api/v1/namespaces/shop/pods/web", { spec: { containers: [{ ...container, image: "web:2" }] } });
assert.match(kvctl("history /registry/pods/shop/web --diff --yaml"), /^- spec.containers\[name=web\].image: "web:1"\n\+ .*"web:2"\n$/m);

/** @type {[string, () => Promise<unknown>, RegExp][]} */
const planted = [
  ["fills", () => api("POST", configMaps("batch"), { metadata: { generateName: "job-" } }, "job-runner"), /configmaps in the namespace batch cause \d+ % of the writes, last changed by job-runner/],
  ["lists", () => api("GET", "/api/v1/pods"), /Reads of pods cause \d+ % of the load/],
  ["rewrites", rewriting(api, "shop", "cart-state", "cart-operator"), /ConfigMap shop\/cart-state causes \d+ % of the writes, last changed by cart-operator/],
];

await browse(`${consoleUrl}load`, async (page) => {
  /** @param {string} name */
  const photograph = (name) => page.screenshot({ path: fileURLToPath(new URL(`../../../target/console/kubernetes-${name}.png`, import.meta.url)), fullPage: true, caret: "initial" });
  const headline = async () => (await (await fetch(`${consoleUrl}load`)).text()).match(/id="culprit"(.*?)<\/h1>/s)?.[1].replace(/<.*?>/g, "").replaceAll("&#x2f;", "/") ?? "";
  for (let run = 0; run < Math.max(runs, 1); run++) {
    for (const [name, step, sentence] of planted) {
      const [begun, stop] = [performance.now(), controller(50, step)];
      await until(async () => assert.match(await headline(), sentence));
      if (runs) console.log(`${name}: ${((performance.now() - begun) / 1000).toFixed(1)} s`);
      else await shows(page, "#culprit", sentence);
      // The next controller then has to displace a whole window of this one, and finds no load of its own in it.
      if (runs) await sleep(begun + 6000 - performance.now());
      await stop();
    }
  }

  const [, rewrite, sentence] = planted[2];
  const stop = controller(50, rewrite);
  // Until one interval has had only this controller.
  const time = await until(async () => {
    await open(page, "load");
    await page.locator(".columns-of-time").first().locator("i").nth(-2).click();
    await shows(page, "#past", "are those of");
    assert.match(await page.innerText("#culprit"), sentence);
    return page.url();
  });
  assert.match(kvctl("top --by key"), sentence);
  await open(page, "load");
  await page.locator(".columns-of-time").first().locator("i").nth(-2).hover();
  await photograph("load");
  await stop();

  // The chosen time stays while the present changes, and so does an order while the page is refreshed.
  const stopListing = controller(50, planted[1][1]);
  await shows(page, "#culprit", planted[1][2]);
  await page.locator("#prefixes").getByRole("button", { name: "Requests/s" }).dblclick();
  const asOf = await page.innerText("#as-of");
  await page.locator("#as-of", { hasNotText: asOf }).waitFor();
  const rates = (await page.locator("#prefixes tbody td:nth-child(3)").allInnerTexts()).map(Number);
  assert.deepEqual(rates, [...rates].sort((one, other) => one - other));
  await page.goto(time);
  await shows(page, "#culprit", sentence);
  await shows(page, "#keys", "cart-operator");
  await photograph("past");
  await stopListing();

  await follow(page, "shop/cart-state");
  await shows(page, "#value pre", "kind: ConfigMap");
  await shows(page, "#diff ins", "data.items: ");
  await open(page, "key?key=/registry/pods/shop/web");
  await photograph("pod");
  await open(page, "keys?prefix=/registry/");
  await page.locator("#tree").getByRole("link", { name: "Keys", exact: true }).click();
  await shows(page, "#tree tbody tr:first-child", "configmaps/");
  await photograph("tree");
});
