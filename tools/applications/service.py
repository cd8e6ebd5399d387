"""Clients of the aetcd library that put and get at a fixed rate, watch a key, and hold a lease.

The library takes one endpoint, has no TLS, and repeats nothing. The application resumes the watch and renews the lease.
`applications` defines the settings in the argument, and `observations` the output.
"""

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import urlsplit

# Only the virtual environment of tools/fetch-clients has the library.
import aetcd  # type: ignore[import-not-found]

RETRY_DELAY = 0.5


class Service:
    def __init__(self, number: int, settings: dict[str, Any]) -> None:
        self.number = number
        self.settings = settings
        # The revision is 0 while the key has to be listed.
        self.revision = 0
        self.version = 0

        # Without the option, all clients of this process would share one connection.
        endpoint = urlsplit(settings["endpoints"][number][0])
        self.etcd = aetcd.Client(endpoint.hostname, endpoint.port, options={"grpc.use_local_subchannel_pool": 1})

    async def run(self) -> None:
        key = f"{self.settings['prefix']}{self.number}".encode()
        await self.etcd.connect()

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(forever(self.watch))
            tasks.create_task(forever(self.hold_lease))
            while True:
                tasks.create_task(self.call(self.etcd.put(key, b"value")))
                tasks.create_task(self.call(self.etcd.get(key)))
                await asyncio.sleep(self.settings["period"])

    async def call(self, request: Awaitable[object]) -> None:
        began = time.time()
        try:
            await self.with_timeout(request)
            self.report("call", began)
        except (aetcd.ClientError, TimeoutError) as error:
            self.report("failed call", began, repr(error))

    async def watch(self) -> None:
        if not self.revision:
            listed = await self.with_timeout(self.etcd.get(b"busy"))
            self.revision, self.version = listed.header.revision, listed.version

        try:
            async for event in await self.etcd.watch(b"busy", start_revision=self.revision + 1):
                if event.kv.version > self.version + 1:
                    self.report("missed event", time.time(), "the key's version has skipped a number")
                self.revision, self.version = event.kv.mod_revision, event.kv.version
                self.report("event", float(event.kv.value))
        except aetcd.RevisionCompactedError:
            self.report("ended watch", time.time(), "compacted")
            self.revision = 0

    async def hold_lease(self) -> None:
        ttl = self.settings["ttl"]
        lease = await self.with_timeout(self.etcd.lease(ttl))

        expiry = time.time() + ttl
        while time.time() < expiry:
            await asyncio.sleep(1)
            try:
                if renewal := await self.with_timeout(lease.refresh()):
                    expiry = time.time() + renewal.TTL
                    self.report("held session", time.time())
            except (aetcd.ClientError, TimeoutError) as error:
                print(repr(error), file=sys.stderr)
        self.report("lost session", time.time())

    async def with_timeout(self, request: Awaitable[Any]) -> Any:
        return await asyncio.wait_for(request, self.settings["timeout"])

    def report(self, kind: str, began: float, detail: str = "") -> None:
        observation = {"client": self.number, "kind": kind, "began": began, "ended": time.time(), "detail": detail}
        print(json.dumps(observation), flush=True)


async def forever(step: Callable[[], Awaitable[None]]) -> None:
    while True:
        try:
            await step()
        except (aetcd.ClientError, TimeoutError) as error:
            print(repr(error), file=sys.stderr)
        await asyncio.sleep(RETRY_DELAY)


async def main() -> None:
    settings = json.loads(sys.argv[1])
    await asyncio.gather(*(Service(number, settings).run() for number in range(len(settings["endpoints"]))))


if __name__ == "__main__":
    asyncio.run(main())
