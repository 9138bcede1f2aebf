// Makes server/docs/console.png: the load screen behind a real kube-apiserver, after a controller has begun to misbehave.
//
//   node tests/browser/picture.js URL     with the console's address that a new `kvd dev` prints
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { controller, populate, rewriting, startApiServer } from "./apiserver.js";
import { browse, open } from "./browser.js";

const url = new URL(process.argv[2]);
const api = await startApiServer([url.origin]);
await populate(api, 200);
const leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
for (let node = 0; node < 20; node++) await api("POST", leases, { metadata: { name: `node-${node}` } }, "kubelet");

await browse(url.href, async (page) => {
  const renewal = () => ({ spec: { renewTime: new Date().toISOString().replace("Z", "000Z") } });
  const stops = [
    controller(2, (count) => api("PATCH", `${leases}/node-${count % 20}`, renewal(), "kubelet")),
    controller(1, (count) => api("PATCH", `/api/v1/namespaces/team-${count % 10}/secrets/app-1`, { stringData: { at: `${count}` } }, "cert-manager")),
  ];
  await sleep(72_000);
  stops.push(controller(45, rewriting(api, "shop", "cart-state", "cart-operator")));
  await sleep(42_000);
  await open(page, "load");
  await page.screenshot({ path: fileURLToPath(new URL("../../server/docs/console.png", import.meta.url)) });
  await Promise.all(stops.map((stop) => stop()));
});
