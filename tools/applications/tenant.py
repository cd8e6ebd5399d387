"""Another tenant of the cluster, which overwrites one key with large values. Its own failures are not judged.

`events` defines the settings in the argument.
"""

import asyncio
import json
import sys
from typing import Any

# Only the virtual environment of tools/fetch-clients has the library.
import aetcd  # type: ignore[import-not-found]


async def write(etcd: Any, settings: dict[str, Any]) -> None:
    for _ in range(settings["writes"]):
        try:
            await etcd.put(b"tenant", b"x" * settings["value_bytes"])
        except aetcd.ClientError as error:
            print("tenant:", repr(error))
        await asyncio.sleep(settings["period"])


async def main() -> None:
    settings = json.loads(sys.argv[1])
    clients = [aetcd.Client(host, port) for host, port in settings["members"]]
    for etcd in clients:
        await etcd.connect()

    await asyncio.gather(*(write(clients[number % len(clients)], settings) for number in range(settings["writers"])))


if __name__ == "__main__":
    asyncio.run(main())
