"""Relays port 2223 of this address to 2222 with a round trip of 250 ms. Not every kernel has netem."""

import asyncio
import sys

ADDRESS, ONE_WAY = sys.argv[1], 0.125


async def forward(reader, writer):
    later = asyncio.get_running_loop().call_later
    try:
        while data := await reader.read(1 << 16):
            later(ONE_WAY, writer.write, data)
    finally:
        later(ONE_WAY, writer.close)


async def relay(from_client, to_client):
    await asyncio.sleep(2 * ONE_WAY)  # the TCP handshake
    from_node, to_node = await asyncio.open_connection(ADDRESS, 2222)
    await asyncio.gather(forward(from_client, to_node), forward(from_node, to_client), return_exceptions=True)


async def main():
    await (await asyncio.start_server(relay, ADDRESS, 2223)).serve_forever()


asyncio.run(main())
