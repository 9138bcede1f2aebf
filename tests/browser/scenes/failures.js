// An open page tells of a killed leader, of a lost quorum, and of the end of its own member.
import { browse, follow, logIn, open, shows } from "../browser.js";
import { fill, kvctl, members } from "../cluster.js";
import { call } from "../gateway.js";

await fill();
const states = await Promise.all(members.map(({ url }) => call(url, "maintenance/status", {})));
const at = states.findIndex((it) => it.header.member_id === it.leader);
const [leader, own, other] = [0, 1, 2].map((step) => members[(at + step) % 3]);
kvctl("user add root:r");
kvctl("auth enable");

await browse(`${own.url}/console/`, async (page) => {
  await logIn(page, "root", "r");
  await shows(page, "#members tr", RegExp(`${leader.name}\\s+leader`));
  process.kill(leader.pid, "SIGKILL");
  await shows(page, "#health", "2 of 3 voters answer, and the cluster tolerates no failure");
  await shows(page, "#members tr", RegExp(`${leader.name}\\s+silent`));
  await shows(page, "#leaders", "the previous leader's process ended");

  process.kill(other.pid, "SIGSTOP");
  await shows(page, "#health", "No quorum: 1 of 3");
  for (const [screen, text] of [["Load", "are not counted"], ["Leases", "holds"], ["Keys", "All keys"]]) {
    await follow(page, screen);
    await shows(page, "main", text);
    await shows(page, "#stale", /as of revision \d+, .+ ago/);
  }
  await open(page, "key?key=/app/greeting");
  await shows(page, "#value pre", "hello");

  const tab = await page.context().newPage();
  await tab.goto(page.url());
  await logIn(tab, "root", "r");
  await shows(tab, "#refusal", "A login needs a quorum");
  await tab.close();

  process.kill(other.pid, "SIGCONT");
  await page.locator("#stale").waitFor({ state: "detached" });
  process.kill(own.pid, "SIGKILL");
  await shows(page, "#offline", /This page is \d+ s old/);
  await shows(page, "#value pre", "hello");
}, { expected: /net::ERR_(CONNECTION_|EMPTY_RESPONSE|SOCKET_NOT_CONNECTED)/ });
