// Clients of the etcd3 library that put and get at a fixed rate, watch a key, and hold a lease.
// applications.py defines the settings in the argument, and observations.py the output.
'use strict';

const { readFileSync } = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { Etcd3 } = require('etcd3');

const RETRY_DELAY_MS = 500;
const settings = JSON.parse(process.argv[2]);
const now = () => Date.now() / 1000;

async function forever(step) {
  for (;;) {
    await step().catch((error) => console.error(String(error)));
    await sleep(RETRY_DELAY_MS);
  }
}

async function call(request, report) {
  const began = now();
  try {
    await request.exec();
    report('call', began);
  } catch (error) {
    report('failed call', began, error);
  }
}

// The library reconnects a watch by itself, and emits an error when it gives up.
async function watch(etcd, report) {
  const listed = await etcd.get('busy').exec();
  let version = Number(listed.kvs[0].version);

  const watcher = etcd.watch().key('busy').startRevision(String(Number(listed.header.revision) + 1)).watcher();
  watcher.on('put', (kv) => {
    if (Number(kv.version) > version + 1) report('missed event', now(), "the key's version has skipped a number");
    version = Number(kv.version);
    report('event', Number(kv.value));
  });

  const reason = await new Promise((resolve) => watcher.on('error', resolve));
  report('ended watch', now(), reason);
  watcher.removeAllListeners('put');
}

async function holdLease(etcd, report) {
  const lease = etcd.lease(settings.ttl);
  const lost = new Promise((resolve) => lease.on('lost', resolve));
  await lease.grant();

  const reason = await lost;
  report('lost session', now(), reason);
}

settings.endpoints.forEach((hosts, client) => {
  const etcd = new Etcd3({
    hosts,
    credentials: settings.ca ? { rootCertificate: readFileSync(settings.ca) } : undefined,
    auth: settings.user ? { username: settings.user, password: settings.password } : undefined,
    defaultCallOptions: ({ isStream }) => (isStream ? {} : { deadline: Date.now() + settings.timeout * 1000 }),
    // Otherwise, all clients of this process would share their connections.
    grpcOptions: { 'grpc.use_local_subchannel_pool': 1 },
  });
  const report = (kind, began, detail = '') =>
    console.log(JSON.stringify({ client, kind, began, ended: now(), detail: String(detail) }));

  forever(() => watch(etcd, report));
  forever(() => holdLease(etcd, report));
  setInterval(() => {
    call(etcd.put(settings.prefix + client).value('value'), report);
    call(etcd.get(settings.prefix + client), report);
  }, settings.period * 1000);
});
