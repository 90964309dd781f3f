"""Usage: writer.py DRIVER STRING. Inserts rows in one session, and exits at the first error."""
import asyncio
import sys
import time
from contextlib import suppress
from urllib.parse import urlsplit

import asyncpg
import psycopg

driver, string = sys.argv[1:]
insert = f"INSERT INTO t VALUES ('{driver}')"


async def connect():
    """Tries each host separately, because asyncpg spends its whole timeout on the first one."""
    url = urlsplit(string)
    *others, last = (url._replace(netloc=host).geturl() for host in url.netloc.split(','))
    for target in others:
        with suppress(OSError, asyncio.TimeoutError):
            return await asyncpg.connect(target, timeout=15, command_timeout=15)
    return await asyncpg.connect(last, command_timeout=15)


async def with_asyncpg():
    connection = await connect()
    try:
        while True:
            await connection.execute(insert)
            await asyncio.sleep(0.2)
    finally:
        connection.terminate()


if driver == 'asyncpg':
    asyncio.run(with_asyncpg())
else:
    with psycopg.connect(string, autocommit=True) as session:
        while True:
            session.execute(insert)
            time.sleep(0.2)
