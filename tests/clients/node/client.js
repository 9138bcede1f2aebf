// A service that uses the npm package etcd3. What it does and prints is described in
// tests/peers/clients.rs, as for the clients in other languages beside this folder.
'use strict';

const { once } = require('node:events');
const { setTimeout: sleep } = require('node:timers/promises');
const { Etcd3 } = require('etcd3');

async function run(endpoints, ttl) {
  const client = new Etcd3({
    hosts: endpoints,
    // Without a deadline a call may wait for ever on a connection that is half open.
    defaultCallOptions: (call) => (call.isStream ? {} : { deadline: Date.now() + 2000 }),
  });
  const events = [];
  const watcher = await client.watch().prefix('numbers/').create();
  watcher.on('put', (event) => events.push(event));

  const lease = client.lease(ttl);
  await lease.put('leased').value('');
  const lock = client.lock('lock').ttl(ttl);
  await lock.acquire();

  const { last, repeated } = await putNumbers(client);
  while (!events.length || Number(events.at(-1).value) < last) {
    await once(watcher, 'put', { signal: AbortSignal.timeout(30_000) });
  }
  checkEvents(events, last);
  // If the lease still exists after this time, it was renewed after the failover.
  await sleep(ttl * 1000);
  for (const key of ['leased', 'lock']) {
    if ((await client.get(key)) === null) {
      throw new Error(`the key ${key} is gone`);
    }
  }
  await lock.release();
  console.log(`${last} puts, ${repeated} repeated, ${events.length} events`);
}

// Writes 1, 2, 3, … until standard input is closed.
async function putNumbers(client) {
  let ended = false;
  process.stdin.resume().once('end', () => {
    ended = true;
  });
  let last = 0;
  let repeated = 0;
  while (!ended) {
    last++;
    while (!(await put(client, last))) {
      repeated++;
    }
    if (last === 1) {
      console.log('ready');
    }
    if (last % 100 === 0) {
      console.log(`${last} puts`);
    }
  }
  return { last, repeated };
}

async function put(client, number) {
  try {
    await client.put(`numbers/${number}`).value(number);
    return true;
  } catch {
    // After three failures, the library does not try a member again for five seconds.
    await sleep(100);
    return false;
  }
}

// Every number was seen, in order. A repeated put may have two events.
function checkEvents(events, last) {
  let seen = 0;
  let revision = 0;
  for (const event of events) {
    const number = Number(event.value);
    if (number > seen + 1 || Number(event.mod_revision) <= revision) {
      throw new Error(
        `after ${seen} at revision ${revision} came ${number} at ${event.mod_revision}`,
      );
    }
    seen = Math.max(seen, number);
    revision = Number(event.mod_revision);
  }
  if (seen !== last) {
    throw new Error(`no event came after ${seen} of ${last}`);
  }
}

run(process.argv[2].split(','), Number(process.argv[3])).then(
  () => process.exit(0),
  (error) => {
    console.log(`failed: ${error}`);
    process.exit(1);
  },
);
