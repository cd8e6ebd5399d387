"""Forwards TCP connections with a delay. Each argument is LOCAL_PORT:HOST:PORT."""

import asyncio
import sys
import time
from contextlib import closing, suppress
from functools import partial

ROUND_TRIP_SECONDS = 0.04


async def forward(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
    in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

    async def receive() -> None:
        with suppress(OSError):
            while data := await source.read(1 << 16):
                in_flight.put_nowait((time.monotonic() + ROUND_TRIP_SECONDS / 2, data))
        in_flight.put_nowait((0, b""))

    async def deliver() -> None:
        with closing(sink):
            while True:
                due, data = await in_flight.get()
                if not data:
                    return
                await asyncio.sleep(due - time.monotonic())
                sink.write(data)

    await asyncio.gather(receive(), deliver())


async def relay(host: str, port: str, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
    with closing(to_client), suppress(OSError):
        from_server, to_server = await asyncio.open_connection(host, port)
        await asyncio.gather(forward(from_client, to_server), forward(from_server, to_client))


async def listen(local_port: str, host: str, port: str) -> None:
    server = await asyncio.start_server(partial(relay, host, port), "127.0.0.1", local_port)
    await server.serve_forever()


async def main() -> None:
    await asyncio.gather(*(listen(*argument.split(":")) for argument in sys.argv[1:]))


if __name__ == "__main__":
    asyncio.run(main())
