// `kvctl console` serves the pages of a cluster with mTLS, only with its key, and also after a member has died.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { browse, follow, open, shows } from "../browser.js";
import { kvctl, kvctlPath, members } from "../cluster.js";

const served = spawn(kvctlPath, ["console"], { stdio: ["ignore", "pipe", "inherit"] });
process.on("exit", () => served.kill());
const [link] = await once(createInterface(served.stdout), "line");

await browse(link.split("#")[0], async (page) => {
  await shows(page, "#trouble", "Open the link that kvctl console printed");
  await page.goto(link);
  await shows(page, "#certificates", "left");
  await page.waitForURL((url) => url.hash === "");
  await open(page, "keys?live=1");
  await shows(page, "#change-count", "0 so far");
  kvctl("put a 1");
  await shows(page, "#change-count", "1 so far");

  const asked = await page.innerText("#as-of");
  const [used] = members.splice(members.findIndex(({ name }) => asked.startsWith(`member ${name} `)), 1);
  process.kill(used.pid, "SIGKILL");
  await follow(page, "Cluster");
  await shows(page, "#health", "2 of 3 voters answer");

  await follow(page, "Leases");
  await shows(page, "#leases", "No leases");
  for (const { pid } of members) process.kill(pid, "SIGKILL");
  await shows(page, "#offline", /This page is \d+ s old/);
  await shows(page, "#leases", "No leases");
}, { expected: /responded with a status of 503/ });
served.kill();
