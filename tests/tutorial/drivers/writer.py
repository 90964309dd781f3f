"""Usage: writer.py DRIVER STRING. Inserts rows in one session, and exits at the first error."""
import asyncio
import sys
import time

import asyncpg
import psycopg

driver, string = sys.argv[1:]
insert = f"INSERT INTO t VALUES ('{driver}')"


async def with_asyncpg():
    connection = await asyncpg.connect(string, command_timeout=15)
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
